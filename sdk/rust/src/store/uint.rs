//! `u64` in a column. rusqlite converts it by itself only up to 0.37, and with a feature from 0.38 on; apps choose the version.

use rusqlite::types::{FromSql, FromSqlError, FromSqlResult, ValueRef};

/// As it is read.
#[derive(Clone, Copy)]
pub(super) struct Uint(pub(super) u64);

impl From<Uint> for u64 {
    fn from(Uint(number): Uint) -> Self {
        number
    }
}

/// As it is written.
pub(super) fn signed(number: u64) -> rusqlite::Result<i64> {
    number.try_into().map_err(|error| rusqlite::Error::ToSqlConversionFailure(Box::new(error)))
}

impl FromSql for Uint {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let number = value.as_i64()?;
        number.try_into().map(Uint).map_err(|_| FromSqlError::OutOfRange(number))
    }
}
