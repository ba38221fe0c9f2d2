//! Compares the two runs of a round, and decides from the rounds whether a scenario is repeatably worse.

use crate::degraded::figures::{self, Figure, Figures};

const COMPARED: [Figure; 4] =
    [Figure::Failed, Figure::Exits, Figure::GrowthMb, Figure::RecoverySeconds];

/// The result of one round, or of a whole scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    NotWorse,
    Worse,
    /// The run of the reference has ended with an error.
    NotCompared,
}

impl Verdict {
    /// Compares two runs. A run that has ended with an error has no figures.
    pub(super) fn of_round(reference: Option<&Figures>, subject: Option<&Figures>) -> Self {
        let Some(reference) = reference else { return Self::NotCompared };
        let is_worse =
            subject.is_none_or(|subject| figures::is_worse(&COMPARED, reference, subject));
        if is_worse { Self::Worse } else { Self::NotWorse }
    }

    /// Returns `None` if the scenario must run again. One round that is not worse decides; the other verdicts need `repeats` rounds.
    pub(super) fn of_rounds(rounds: &[Self], repeats: usize) -> Option<Self> {
        let count = |verdict| rounds.iter().filter(|round| **round == verdict).count();
        [(Self::NotWorse, 1), (Self::Worse, repeats), (Self::NotCompared, repeats)]
            .into_iter()
            .find_map(|(verdict, needed)| (count(verdict) >= needed).then_some(verdict))
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::NotWorse => "not worse",
            Self::Worse => "WORSE",
            Self::NotCompared => "not compared",
        }
    }
}

/// The compared figures of a round, each as `reference → subject`.
pub(super) fn describe(reference: Option<&Figures>, subject: Option<&Figures>) -> String {
    figures::side_by_side(&COMPARED, reference, subject)
}

#[cfg(test)]
mod tests {
    use super::Verdict::{NotCompared, NotWorse, Worse};
    use super::*;

    fn figures(changes: &[(Figure, f64)]) -> Figures {
        COMPARED.map(|figure| (figure, 0.0)).into_iter().chain(changes.iter().copied()).collect()
    }

    fn compare(figure: Figure, reference: f64, subject: f64) -> Verdict {
        let [reference, subject] = [reference, subject].map(|value| figures(&[(figure, value)]));
        Verdict::of_round(Some(&reference), Some(&subject))
    }

    #[test]
    fn each_figure_is_worse_only_beyond_its_margin() {
        for (figure, reference, tolerated, worse) in [
            (Figure::Failed, 0.0, 3.0, 4.0),
            (Figure::Failed, 100.0, 128.0, 129.0),
            (Figure::Exits, 1.0, 1.0, 2.0),
            (Figure::GrowthMb, 0.0, 32.0, 33.0),
            (Figure::GrowthMb, 40.0, 50.0, 51.0),
            (Figure::RecoverySeconds, 0.0, 29.0, f64::INFINITY),
        ] {
            assert_eq!(compare(figure, reference, tolerated), NotWorse, "{figure:?}");
            assert_eq!(compare(figure, reference, worse), Worse, "{figure:?}");
        }
        assert_eq!(compare(Figure::RecoverySeconds, f64::INFINITY, f64::INFINITY), NotWorse);
    }

    #[test]
    fn better_figure_does_not_make_up_for_a_worse_one() {
        let (reference, subject) =
            (figures(&[(Figure::Exits, 1.0)]), figures(&[(Figure::Failed, 50.0)]));
        assert_eq!(Verdict::of_round(Some(&reference), Some(&subject)), Worse);
        assert!(
            describe(Some(&reference), Some(&subject))
                .starts_with("failed **0 → 50 (worse)**, members that exited 1 → 0, ")
        );
    }

    #[test]
    fn error_of_the_subject_is_worse_unless_the_reference_has_one() {
        assert_eq!(Verdict::of_round(Some(&figures(&[])), None), Worse);
        assert_eq!(Verdict::of_round(None, Some(&figures(&[]))), NotCompared);
        assert_eq!(Verdict::of_round(None, None), NotCompared);
    }

    #[test]
    fn scenario_is_worse_only_if_it_is_so_repeatedly() {
        let decide = |rounds: &[Verdict]| Verdict::of_rounds(rounds, 3);
        assert_eq!(decide(&[]), None);
        assert_eq!(decide(&[NotWorse]), Some(NotWorse));
        assert_eq!(decide(&[Worse, Worse]), None);
        assert_eq!(decide(&[Worse, Worse, NotWorse]), Some(NotWorse));
        assert_eq!(decide(&[Worse, NotCompared, Worse]), None);
        assert_eq!(decide(&[Worse, NotCompared, Worse, Worse]), Some(Worse));
        assert_eq!(decide(&[NotCompared; 3]), Some(NotCompared));
    }
}
