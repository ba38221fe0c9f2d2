//! Decides which traces are recorded: those that the caller records, and a fraction of those that begin here.
//!
//! The process that begins a trace decides for the whole trace. The decision depends only on the trace id, so all
//! processes with the same rate decide alike. This is OpenTelemetry's `ParentBased(TraceIdRatioBased)`.

use crate::context::{Context, TraceId};

/// The rate that records every trace.
pub const PER_MILLION_MAX: u32 = 1_000_000;

/// Decides whether a trace is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sampler {
    /// A trace is recorded if its id, reduced to a number below 2^63, is below this bound.
    bound: u64,
}

impl Sampler {
    /// Records `rate` of a million new traces; all of them if the rate is above [`PER_MILLION_MAX`].
    #[must_use]
    pub fn per_million(rate: u32) -> Self {
        let rate = u128::from(rate.min(PER_MILLION_MAX));
        let bound = (rate << 63) / u128::from(PER_MILLION_MAX);
        // At most 2^63.
        Self { bound: u64::try_from(bound).unwrap_or(u64::MAX) }
    }

    /// Decides whether a span below that of the caller is recorded. Calls `new` for a trace id only if a new trace
    /// may begin here.
    pub(crate) fn decide(
        self,
        caller: Option<&Context>,
        new: impl FnOnce() -> TraceId,
    ) -> Decision {
        match caller {
            Some(caller) if caller.is_sampled() => Decision::Join,
            Some(_) => Decision::Discard,
            None if self.bound == 0 => Decision::Discard,
            None => {
                let trace = new();
                if self.takes(trace) { Decision::Begin(trace) } else { Decision::Discard }
            }
        }
    }

    /// Whether a trace with this id is recorded if it begins here.
    #[must_use]
    pub fn takes(self, trace: TraceId) -> bool {
        let [.., a, b, c, d, e, f, g, h] = trace.0;
        u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1 < self.bound
    }
}

/// Whether a span is recorded, and in which trace.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// It belongs to the caller's trace.
    Join,
    /// It begins this trace.
    Begin(TraceId),
    /// It is not recorded.
    Discard,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace(low: u64) -> TraceId {
        TraceId((1_u128 << 64 | u128::from(low)).to_be_bytes())
    }

    #[test]
    fn sampler_records_the_configured_fraction() {
        for low in [0, 1, u64::MAX / 2, u64::MAX] {
            assert!(!Sampler::per_million(0).takes(trace(low)));
            assert!(Sampler::per_million(PER_MILLION_MAX).takes(trace(low)));
            assert!(Sampler::per_million(u32::MAX).takes(trace(low)));
        }
        // At a rate of a quarter, the lowest quarter of the ids is recorded.
        let quarter = Sampler::per_million(250_000);
        assert!(quarter.takes(trace((1 << 62) - 1)));
        assert!(!quarter.takes(trace(1 << 62)));
    }

    #[test]
    fn sampler_follows_the_decision_of_the_caller() {
        let span = "0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331";
        let caller = |flags: &str| Context::parse(&format!("00-{span}-{flags}"));
        let never = || panic!("no new trace");
        for rate in [0, PER_MILLION_MAX] {
            let sampler = Sampler::per_million(rate);
            assert_eq!(sampler.decide(caller("01").as_ref(), never), Decision::Join);
            assert_eq!(sampler.decide(caller("00").as_ref(), never), Decision::Discard);
        }
        assert_eq!(
            Sampler::per_million(PER_MILLION_MAX).decide(None, || trace(9)),
            Decision::Begin(trace(9))
        );
        assert_eq!(Sampler::per_million(0).decide(None, never), Decision::Discard);
    }
}
