//! `bench degraded --seed`: searches for situations in which the subject is worse than the reference.
//!
//! A [`scenario`] combines a fault, its placement, a shape of the [`data`], a [`maintenance`] job, and a pure or mixed cluster. A round
//! is one [`run`] of it on each server. Rounds repeat until there is a [`verdict`], so noise does not fail the command.
//!
//! Runs take turns, because storing the data of one would disturb the measurement of another. Results go to stdout, and the details
//! of each run to stderr. A round that is worse or has an error keeps its logs.

mod data;
mod maintenance;
mod run;
mod scenario;
mod verdict;

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use testkit::cluster::Kind;

use self::scenario::Scenario;
use self::verdict::Verdict;
use super::CompareArguments;
use super::figures::{self, Figures};
use crate::{process, report};

/// Long enough for an election and a job. It also ends well between two reconnections of a client whose member was killed, at 5.2 and
/// 9.3 s, so that the speed of the restart does not decide which of them succeeds.
const FAULT_TIME: Duration = Duration::from_secs(7);

/// A scenario is repeatably worse after this many rounds that are worse.
const REPEATS: usize = 3;

/// The settings that select scenarios instead of conditions.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "generated", conflicts_with_all = ["rows", "jobs", "subject_flags"])]
pub(super) struct Selection {
    /// Run the scenarios that this seed generates, instead of the conditions. Fails if one is repeatably worse. Needs root.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of scenarios to generate.
    #[arg(long, default_value = "100", requires = "seed")]
    count: NonZeroUsize,
    /// Run the scenarios with these names (comma-separated), each FAULT/PLACEMENT/DATA/JOB/CLUSTER.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["seed", "count"])]
    scenario: Vec<Scenario>,
}

impl Selection {
    /// The selected scenarios; none if the command is to run the conditions.
    pub(super) fn scenarios(&self) -> Vec<Scenario> {
        match self.seed {
            Some(seed) => scenario::generate(seed).take(self.count.get()).collect(),
            None => self.scenario.clone(),
        }
    }
}

/// Runs all scenarios. Fails afterwards if one is repeatably worse, or if none could be compared.
pub(super) fn compare(arguments: &CompareArguments, scenarios: &[Scenario]) -> Result<()> {
    if arguments.list {
        scenarios.iter().for_each(|scenario| report::print_line(&scenario.to_string()));
        return Ok(());
    }
    let (reference, subject) =
        (Kind::parse(&arguments.reference)?, Kind::parse(&arguments.subject)?);
    crate::block_on(testkit::cluster::check_volumes())?;
    process::raise_descriptor_limit()?;
    report::print_line(&format!("{} → {}", reference.label, subject.label));
    let comparison = Comparison { arguments, reference, subject };

    let (mut verdicts, mut notable) = (Vec::new(), Vec::new());
    for (number, scenario) in (1..).zip(scenarios) {
        report::print_line(&format!("\n{number}/{} {scenario}", scenarios.len()));
        let (verdict, rounds) = comparison.decide(*scenario);
        let line =
            format!("{} in round {rounds}: {}", verdict.text(), comparison.command(*scenario));
        report::print_line(&format!("  {line}"));
        if verdict != Verdict::NotWorse || rounds > 1 {
            notable.push(line);
        }
        verdicts.push(verdict);
    }

    let [not_worse, worse, not_compared] =
        [Verdict::NotWorse, Verdict::Worse, Verdict::NotCompared]
            .map(|verdict| verdicts.iter().filter(|found| **found == verdict).count());
    report::print_line(&format!(
        "\n{not_worse} not worse, {worse} repeatably worse, {not_compared} not compared"
    ));
    notable.iter().for_each(|line| report::print_line(&format!("- {line}")));
    ensure!(worse == 0, "repeatably worse: {worse} of {} scenarios", scenarios.len());
    ensure!(not_worse > 0, "no scenario could be compared");
    Ok(())
}

struct Comparison<'a> {
    arguments: &'a CompareArguments,
    reference: Kind,
    subject: Kind,
}

impl Comparison<'_> {
    /// Returns the verdict, and the number of rounds that it took.
    fn decide(&self, scenario: Scenario) -> (Verdict, usize) {
        let repeats = self.arguments.rounds.map_or(REPEATS, NonZeroUsize::get);
        let mut rounds = Vec::new();
        loop {
            rounds.push(self.round(scenario));
            if let Some(verdict) = Verdict::of_rounds(&rounds, repeats) {
                return (verdict, rounds.len());
            }
        }
    }

    fn round(&self, scenario: Scenario) -> Verdict {
        let (common, mut verdict) = (&self.arguments.common, Verdict::NotCompared);
        let result = crate::in_folder(&common.folder, common.keep, |folder| {
            if common.keep {
                eprintln!("    runs in {}", folder.display());
            }
            let reference = self.run(scenario, &self.reference, &folder.join("reference"));
            let subject = self.run(scenario, &self.subject, &folder.join("subject"));
            let (reference, subject) = (reference.as_ref(), subject.as_ref());
            report::print_line(&format!("  {}", verdict::describe(reference, subject)));
            verdict = Verdict::of_round(reference, subject);
            // The error keeps the folder.
            ensure!(verdict == Verdict::NotWorse, verdict.text());
            Ok(())
        });
        if let Err(error) = result {
            eprintln!("    {error:#}");
        }
        verdict
    }

    /// Returns `None` after an error.
    fn run(&self, scenario: Scenario, kind: &Kind, folder: &Path) -> Option<Figures> {
        eprintln!("    on {}:", kind.label);
        let fault_time = self.arguments.seconds.unwrap_or(FAULT_TIME);
        let run = run::run(scenario, kind, &self.reference, fault_time, folder);
        let measured =
            crate::block_on(run).inspect_err(|error| eprintln!("    FAILED: {error:#}")).ok()?;
        eprintln!("    {}", figures::one_line(&measured.figures));
        for (error, count) in &measured.failures {
            eprintln!("    {count} times {error}");
        }
        Some(measured.figures)
    }

    /// The shell command that runs a scenario alone.
    fn command(&self, scenario: Scenario) -> String {
        let program = std::env::args().next().unwrap_or_else(|| "bench".to_owned());
        let [program, reference, subject] =
            [&program, &self.reference.label, &self.subject.label].map(|word| quote(word));
        let seconds =
            self.arguments.seconds.map(|time| format!(" --seconds {}", time.as_secs_f64()));
        let seconds = seconds.unwrap_or_default();
        format!("{program} degraded {reference} {subject}{seconds} --scenario {scenario}")
    }
}

fn quote(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "/.-_".contains(c)) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::{Arguments, Command};

    /// The number of selected scenarios; `None` if the flags are refused.
    fn count(flags: &str) -> Option<usize> {
        let line = format!("bench degraded etcd-3.7 ours {flags}");
        let command = Arguments::try_parse_from(line.split_whitespace()).ok()?.command;
        let Command::Degraded(arguments) = command else { return None };
        Some(arguments.selection.scenarios().len())
    }

    #[test]
    fn flags_select_either_conditions_or_scenarios() {
        assert_eq!(count("--rows paused --jobs 2"), Some(0));
        assert_eq!(count("--seed 1"), Some(100));
        assert_eq!(count("--seed 1 --count 5"), Some(5));
        assert_eq!(count("--scenario paused/all/aged/defrag/pure"), Some(1));
        assert_eq!(count("--seed 1 --rows paused"), None);
        assert_eq!(count("--seed 1 --scenario paused/all/aged/defrag/pure"), None);
        assert_eq!(count("--count 5"), None);
    }
}
