//! Exit codes of etcd's tools, and the failures that end a command with one.

/// Exit codes of the process. Upstream: pkg/cobrautl/error.go (3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Success,
    /// A call failed, or something is unhealthy.
    Error,
    /// No client could be made. Some `lease` commands also use it for failed calls.
    BadConnection,
    /// Wrong input of `txn` or `watch -i`.
    InvalidInput,
    /// An output format or a flag's value is not supported.
    BadFeature,
    /// The server cancelled a watch, or a snapshot failed.
    Interrupted,
    /// Wrong arguments.
    BadArguments,
    /// A number of its own: the exit code of a command that this program ran, or that of a problem that `etcdutl check` found.
    OfCommand(i32),
}

impl Exit {
    /// The exit code as a number.
    pub fn code(self) -> i32 {
        match self {
            Self::Success => 0,
            Self::Error => 1,
            Self::BadConnection => 2,
            Self::InvalidInput => 3,
            Self::BadFeature => 4,
            Self::Interrupted => 5,
            Self::BadArguments => 128,
            Self::OfCommand(code) => code,
        }
    }
}

/// Why a command failed, and how the process exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// Printed after `Error: `; `None` if the reason was printed before.
    pub text: Option<String>,
}

impl Failure {
    /// A failure with its text.
    pub fn new(exit: Exit, text: impl std::fmt::Display) -> Self {
        Self { exit, text: Some(text.to_string()) }
    }

    /// An ordinary failure, such as a failed call: exit code 1.
    pub fn error(text: impl std::fmt::Display) -> Self {
        Self::new(Exit::Error, text)
    }

    /// Wrong arguments.
    pub fn arguments(text: impl std::fmt::Display) -> Self {
        Self::new(Exit::BadArguments, text)
    }

    /// A failure whose reason was printed before.
    pub fn silent(exit: Exit) -> Self {
        Self { exit, text: None }
    }

    /// The line for standard error; `None` if the reason was printed before.
    pub fn line(&self) -> Option<String> {
        self.text.as_ref().map(|text| format!("Error: {text}"))
    }
}
