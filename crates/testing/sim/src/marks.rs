//! Coverage marks: situations that a large number of runs must reach at least once. Otherwise the runs prove less than they seem
//! to.

/// Declares the marks of a simulator with their texts, and a type that counts them. Marks listed as `exempt` are known gaps and
/// need not be reached.
macro_rules! marks {
    (exempt: [$($gap:ident),*]; $($name:ident: $text:literal,)+) => {
        /// A situation that some runs must reach.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mark {
            $(#[doc = $text] $name,)+
        }

        impl Mark {
            /// All marks.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the text that describes the mark.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }

        /// Counts how often each mark was reached.
        #[derive(Debug, Clone)]
        pub struct Marks {
            counts: [u64; Mark::ALL.len()],
        }

        impl Default for Marks {
            fn default() -> Self {
                Self { counts: [0; Mark::ALL.len()] }
            }
        }

        impl Marks {
            pub(crate) fn hit(&mut self, mark: Mark) {
                self.counts[mark as usize] += 1;
            }

            /// Returns how often a mark was reached.
            #[must_use]
            pub fn count(&self, mark: Mark) -> u64 {
                self.counts[mark as usize]
            }

            /// Adds the counts of another run.
            pub fn add(&mut self, other: &Self) {
                for (count, more) in self.counts.iter_mut().zip(other.counts) {
                    *count += more;
                }
            }

            /// Returns the marks that were never reached, except for known gaps.
            #[must_use]
            pub fn missed(&self) -> Vec<Mark> {
                let is_missed = |mark: &Mark| ![$(Mark::$gap),*].contains(mark) && self.count(*mark) == 0;
                Mark::ALL.iter().copied().filter(is_missed).collect()
            }
        }
    };
}

pub(crate) use marks;
