//! `u64` in a column. rusqlite converts it by itself only up to 0.37, and with a feature from 0.38 on; apps choose the version.

use rusqlite::{
    ToSql,
    types::{FromSql, FromSqlError, FromSqlResult, ToSqlOutput, ValueRef},
};

#[derive(Clone, Copy)]
pub(super) struct Uint(pub(super) u64);

impl From<Uint> for u64 {
    fn from(Uint(number): Uint) -> Self {
        number
    }
}

impl ToSql for Uint {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        let number =
            i64::try_from(self.0).map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()));
        number.map(Into::into)
    }
}

impl FromSql for Uint {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let number = value.as_i64()?;
        number.try_into().map(Uint).map_err(|_| FromSqlError::OutOfRange(number))
    }
}
