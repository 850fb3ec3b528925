//! `bench attachments`, with TLS and tokens.

mod bucket;
mod line;

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::{
    args::{self, Common},
    machine::Machine,
    page,
    report::{self, Report},
};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// What to measure. By default everything.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    #[command(flatten)]
    common: Common,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Row {
    /// 32 MiB up and down, through a gateway and to SeaweedFS alone.
    Rate,
    /// The gateway's memory with 100 such transfers at once. Needs 7 GB of disk.
    Memory,
    /// Messages over a satellite line while 50 MB of pictures wait.
    Line,
}

#[derive(Serialize)]
struct Figure {
    what: &'static str,
    value: f64,
}

type Figures = Vec<(&'static str, f64)>;

pub(crate) async fn run(Options { rows, common }: Options) -> anyhow::Result<()> {
    let (started_at, data, mut results) =
        (report::now(), args::data(common.data_dir.as_deref())?, Vec::new());
    std::fs::create_dir_all(&data)?;
    let (machine, seed) = (Machine::look(&data)?, common.seed.unwrap_or_else(rand::random));
    println!("{}", machine.says());
    for row in if rows.is_empty() { Row::value_variants() } else { &rows } {
        let scratch = tempfile::tempdir_in(&data)?;
        let figures = match row {
            Row::Rate => bucket::rate(scratch.path(), if common.quick { 3 } else { 11 }).await?,
            Row::Memory => bucket::memory(scratch.path(), if common.quick { 10 } else { 100 }).await?,
            Row::Line => line::delay(scratch.path(), if common.quick { 10 } else { 60 }, seed).await?,
        };
        for (what, value) in figures {
            println!("{value:>9.2}  {what}");
            results.push(Figure { what, value });
        }
    }
    let configuration = serde_json::json!({ "quick": common.quick });
    let report = Report {
        benchmark: "attachments".into(),
        started_at,
        seed,
        machine,
        versions: [].into(),
        configuration,
        results,
    };
    let [page, ..] =
        report.write(&args::results(common.out.as_deref())?, &page::page(&report, "Attachments", "")?)?;
    println!("seed {seed}; written to {}", page.display());
    Ok(())
}

fn spread(values: impl IntoIterator<Item = f64>) -> anyhow::Result<report::Spread> {
    report::Spread::of(values).ok_or_else(|| anyhow::anyhow!("nothing was measured"))
}
