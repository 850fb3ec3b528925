//! Figures in rows and columns: as a Markdown table to read or to copy, and as records for the report.

use std::fmt;

use serde::Serialize;

/// One figure.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct Record {
    measure: String,
    of: String,
    value: f64,
}

/// A row for each measure.
pub(super) struct Sheet {
    columns: Vec<String>,
    rows: Vec<Row>,
}

struct Row {
    measure: String,
    /// After the decimal point.
    digits: usize,
    values: Vec<Option<f64>>,
}

impl Sheet {
    pub(super) fn new(columns: impl IntoIterator<Item = String>) -> Self {
        Self { columns: columns.into_iter().collect(), rows: Vec::new() }
    }

    /// Adds a row with the value of each column, if it has one.
    pub(super) fn add<V: Into<Option<f64>>>(
        &mut self,
        measure: &str,
        digits: usize,
        of: impl Fn(usize) -> V,
    ) {
        let values = (0..self.columns.len()).map(|column| of(column).into()).collect();
        self.rows.push(Row { measure: measure.into(), digits, values });
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record> + '_ {
        self.rows.iter().flat_map(|row| {
            let record = |(of, value): (&String, &Option<f64>)| {
                Some(Record { measure: row.measure.clone(), of: of.clone(), value: (*value)? })
            };
            self.columns.iter().zip(&row.values).filter_map(record)
        })
    }
}

impl fmt::Display for Sheet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = self.rows.iter().map(|row| row.measure.chars().count()).max().unwrap_or_default();
        let width = self.columns.iter().map(String::len).max().unwrap_or_default();
        write!(f, "| {:left$} |", "Measure")?;
        self.columns.iter().try_for_each(|column| write!(f, " {column:>width$} |"))?;
        write!(f, "\n|-{:-<left$}-|", "")?;
        self.columns.iter().try_for_each(|_| write!(f, "-{:-<width$}:|", ""))?;
        for Row { measure, digits, values } in &self.rows {
            write!(f, "\n| {measure:left$} |")?;
            for value in values {
                write!(f, " {:>width$} |", value.map_or(String::new(), |value| format!("{value:.digits$}")))?;
            }
        }
        writeln!(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_value_is_an_empty_cell_and_no_record() {
        let mut sheet = Sheet::new(["west".into(), "east".into()]);
        sheet.add("Time (µs)", 1, |column| (column == 1).then_some(2.26));
        let expected =
            "| Measure   | west | east |\n|-----------|-----:|-----:|\n| Time (µs) |      |  2.3 |\n";
        assert_eq!(sheet.to_string(), expected);
        let record = Record { measure: "Time (µs)".into(), of: "east".into(), value: 2.26 };
        assert_eq!(sheet.records().collect::<Vec<_>>(), [record]);
    }
}
