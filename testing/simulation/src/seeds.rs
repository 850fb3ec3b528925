//! Many seeds, each in a process of its own.

use std::{
    collections::BTreeSet,
    env, io, panic,
    path::{self, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::{Parser, ValueEnum};
use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use simulation::{
    cases::Case,
    machine::{self, Syncs},
    merges,
    story::{self, Story},
    voyage::Kind,
};

/// A run ends itself long before.
const RUN_TIMEOUT: Duration = Duration::from_secs(900);
/// What nodes and gateways log. It is always the same, because a run with more memory in use is another one.
const LOGGED: &str = "info,openraft=off,ordering_service::raft=off";
/// The variable that names a file for all events of a run.
const TRACE: &str = "SIMULATION_TRACE";
/// Variables that a run is given.
const PASSED_ON: [&str; 2] = ["CONCORDAT_BUG", "CONCORDAT_LOG"];
/// What all disks of a run together need at most.
const DISKS_BYTES: u64 = 1 << 30;

/// Simulated clusters in which things go wrong.
#[derive(Parser)]
pub(crate) struct Args {
    /// How many seeds to run.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first of them.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Begin no further seed after so many seconds.
    #[arg(long, value_name = "SECONDS")]
    within: Option<u64>,
    /// How many to run at the same time [default: one for each processor].
    #[arg(long)]
    jobs: Option<usize>,
    /// Run this seed alone, and show what its nodes log.
    #[arg(long, conflicts_with_all = ["seeds", "from", "within", "jobs"])]
    seed: Option<u64>,
    /// Run it in this process and in this folder.
    #[arg(long, requires = "seed", hide = true)]
    here: bool,
    /// Leave out the faults with these numbers.
    #[arg(long, value_delimiter = ',', requires = "seed")]
    without: Vec<usize>,
    /// End with the first seed that fails, as it is.
    #[arg(long, conflicts_with = "seed")]
    first: bool,
    /// Nodes say that they have stored what they have not: the checks have to find that.
    #[arg(long)]
    lying_disks: bool,
    /// Let this happen in the place of faults that are drawn.
    #[arg(long, conflicts_with = "without")]
    case: Option<Case>,
    /// Run voyages of this kind: sites on thin lines that are cut for days.
    #[arg(long, conflicts_with_all = ["case", "lying_disks"])]
    voyage: Option<Kind>,
    /// Run clusters that grow to three regions, are cut apart, and lose a cell.
    #[arg(long, conflicts_with_all = ["case", "lying_disks", "voyage", "without"])]
    regions: bool,
    /// Run histories in which members, roles and devices change at sites that are cut off, with and without a key rotation elsewhere.
    #[arg(long, conflicts_with_all = ["case", "lying_disks", "voyage", "regions"])]
    merges: bool,
    /// Print a seed that fails as it is, without looking for the faults that it needs.
    #[arg(long, conflicts_with = "seed")]
    no_shrink: bool,
}

impl Args {
    /// The flags that a run depends on, beside its seed and its faults.
    fn of_run(&self) -> Vec<String> {
        let case = self.case.and_then(|case| case.to_possible_value());
        let case = case.map(|case| format!("--case={}", case.get_name()));
        let voyage = self.voyage.and_then(|kind| kind.to_possible_value());
        let voyage = voyage.map(|kind| format!("--voyage={}", kind.get_name()));
        let switches =
            [(self.lying_disks, "--lying-disks"), (self.regions, "--regions"), (self.merges, "--merges")];
        let switches = switches.into_iter().filter(|(is_on, _)| *is_on).map(|(_, flag)| flag.into());
        case.into_iter().chain(voyage).chain(switches).collect()
    }
}

pub(crate) fn run(args: Args) -> ExitCode {
    // Processes that this one starts have everything at the same addresses each time: some hashes depend on that.
    machine::fix_addresses();
    match args.seed {
        None => many(&args),
        Some(seed) if args.here => {
            let syncs = if args.lying_disks { Syncs::Lie } else { Syncs::Sound };
            here(Story {
                seed,
                without: args.without.into_iter().collect(),
                syncs,
                case: args.case,
                voyage: args.voyage,
                has_regions: args.regions,
                has_merges: args.merges,
            })
        }
        Some(seed) => match attempt(&args, seed, &args.without.iter().copied().collect()) {
            Ok(told) => {
                print!("{told}");
                ExitCode::SUCCESS
            }
            Err(why) => {
                println!("{why}");
                ExitCode::FAILURE
            }
        },
    }
}

/// Tells a story in this process.
fn here(story: Story) -> ExitCode {
    stay_on(sched_getcpu());
    let seed = story.seed;
    if let Err(error) = service_kit::telemetry::init(false, LOGGED) {
        println!("{error}");
        return ExitCode::FAILURE;
    }
    // Wherever it happens, it is what this run has found.
    panic::set_hook(Box::new(move |panicked| {
        println!("{panicked}\nseed {seed} fails after {:.3} s", machine::now().as_secs_f64());
        machine::exit(101);
    }));
    match story::run(story) {
        Ok(outcome) => {
            println!("seed {seed}: {outcome}");
            machine::exit(0)
        }
        Err(error) => {
            println!("seed {seed} fails after {:.3} s: {error:#}", machine::now().as_secs_f64());
            machine::exit(1)
        }
    }
}

fn many(args: &Args) -> ExitCode {
    let (begun, next) = (Instant::now(), AtomicU64::new(args.from));
    let (passed, failed) = (AtomicU64::new(0), AtomicU64::new(0));
    let end = args.from.saturating_add(args.seeds);
    let jobs = args.jobs.or_else(|| thread::available_parallelism().ok().map(Into::into)).unwrap_or(1);
    let has_time = || {
        let is_over = args.first && failed.load(Ordering::Relaxed) > 0;
        !is_over && args.within.is_none_or(|within| begun.elapsed().as_secs() < within)
    };
    let allowed = sched_getaffinity(None).unwrap_or_default();
    let processors = Mutex::new((0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor)).cycle());
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                processors.lock().next().into_iter().for_each(stay_on);
                while has_time() {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    match attempt(args, seed, &BTreeSet::new()) {
                        Ok(told) => {
                            passed.fetch_add(1, Ordering::Relaxed);
                            println!("{}", told.trim_end());
                        }
                        Err(why) => {
                            failed.fetch_add(1, Ordering::Relaxed);
                            println!(
                                "{}",
                                if args.first || args.no_shrink || args.case.is_some() || args.regions {
                                    failure(args, seed, "", &why)
                                } else {
                                    shrunk(args, seed, why)
                                }
                            );
                        }
                    }
                }
            });
        }
    });
    let (passed, failed, took) = (passed.into_inner(), failed.into_inner(), begun.elapsed().as_secs());
    println!("{passed} seeds passed and {failed} failed in {took} s");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Keeps this thread, and all that it starts, on one processor. Only one thread of a run goes on at a time, and waking it on another processor
/// takes longer than its turn.
fn stay_on(processor: usize) {
    let mut only = CpuSet::new();
    only.set(processor);
    // Where that is not allowed, runs are slower.
    let _ = sched_setaffinity(None, &only);
}

/// Where the disks of simulated machines are quickest, if there is room for them.
fn in_memory() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let free = rustix::fs::statvfs(&memory).map_or(0, |disk| disk.f_bavail * disk.f_frsize);
    if free > DISKS_BYTES { memory } else { env::temp_dir() }
}

/// Runs a seed in another process. Gives what it told, or why it failed. What its nodes log is shown if it is the only one.
fn attempt(args: &Args, seed: u64, without: &BTreeSet<usize>) -> Result<String, String> {
    // A run that fails leaves its disks behind.
    let dir = tempfile::tempdir_in(in_memory()).map_err(|error| error.to_string())?;
    let start = || -> io::Result<Child> {
        let mut command = Command::new("/proc/self/exe");
        command.args(["--here", "--seed", &seed.to_string()]).current_dir(dir.path());
        if !without.is_empty() {
            command.arg("--without").arg(listed(without));
        }
        command.args(args.of_run());
        // Whatever else is set would move the memory of the process.
        command.env_clear();
        command.envs(env::vars_os().filter(|(name, _)| PASSED_ON.iter().any(|passed| name == passed)));
        if let Some(trace) = env::var_os(TRACE) {
            command.env(TRACE, path::absolute(trace)?);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    };
    let mut child = start().map_err(|error| error.to_string())?;
    let (told, logged, is_shown) = (child.stdout.take(), child.stderr.take(), args.seed.is_some());
    let told = thread::spawn(move || told.map(io::read_to_string).transpose());
    let logged = thread::spawn(move || {
        let Some(mut logged) = logged else { return Ok(0) };
        if is_shown {
            io::copy(&mut logged, &mut io::stderr())
        } else {
            io::copy(&mut logged, &mut io::sink())
        }
    });
    let begun = Instant::now();
    let status = loop {
        match child.try_wait() {
            Ok(Some(status)) => break Some(status),
            Ok(None) if begun.elapsed() < RUN_TIMEOUT => thread::sleep(Duration::from_millis(5)),
            Ok(None) => {
                // It may have ended just now.
                let _ = child.kill();
                let _ = child.wait();
                break None;
            }
            Err(error) => return Err(error.to_string()),
        }
    };
    let _ = logged.join();
    let told = told.join().ok().and_then(Result::ok).flatten().unwrap_or_default();
    match status {
        // The faults come first, for whoever has to look into them.
        Some(status) if status.success() => {
            Ok(told.lines().last().map(|line| format!("{line}\n")).unwrap_or_default())
        }
        Some(_) => Err(told),
        None => Err(format!("{told}it hangs: {RUN_TIMEOUT:?} were not enough")),
    }
}

/// Leaves out every fault without which the seed fails as well.
fn shrunk(args: &Args, seed: u64, mut why: String) -> String {
    println!("seed {seed} fails: looking for the faults that it needs");
    let mut without = BTreeSet::new();
    let faults = if args.merges { merges::steps(seed) } else { story::faults(seed, args.voyage) };
    for number in 0..faults {
        without.insert(number);
        match attempt(args, seed, &without) {
            Ok(_) => _ = without.remove(&number),
            Err(reason) => why = reason,
        }
    }
    let left_out = if without.is_empty() { String::new() } else { format!(" WITHOUT={}", listed(&without)) };
    failure(args, seed, &left_out, &why)
}

fn failure(args: &Args, seed: u64, left_out: &str, why: &str) -> String {
    let flags = args.of_run().join(" ");
    let flags = if flags.is_empty() { flags } else { format!(" ARGS='{flags}'") };
    format!(
        "seed {seed} fails; repeat it with `make simulate SEED={seed}{left_out}{flags}`:\n{}",
        why.trim_end()
    )
}

fn listed(numbers: &BTreeSet<usize>) -> String {
    numbers.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
}
