//! Feature gates, set by `--feature-gates=A=true,B=false` or by their old boolean flags.
//!
//! A gate may be set by `--feature-gates` or by its flag of 3.5, but not by both. `AllAlpha` and `AllBeta` switch all gates of
//! that stage that are not set individually, except for those that only retcd has.

use config::Feature;
use config::version::Version;

use super::go;
use super::lookup::Lookup;
use super::parse::Source;

/// The maturity of a feature in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Alpha,
    Beta,
}

impl Stage {
    /// etcd's name of the stage.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

/// A feature gate.
#[derive(Debug)]
pub(crate) struct Gate {
    pub(crate) name: &'static str,
    pub(crate) default: bool,
    pub(crate) stage: Stage,
    /// The flag of 3.5 and 3.6 that it replaces, or the other name of a gate that only retcd has.
    flag: Option<&'static str>,
    /// No emulated version has this gate. It works in all of them, but only if it is set by name: `AllAlpha` keeps the meaning that
    /// it has in etcd. The log and the metrics list it only while it is on.
    pub(crate) is_retcd_only: bool,
    /// Its description in `--help` and in the manual.
    pub(crate) help: &'static str,
}

const fn gate(
    name: &'static str,
    default: bool,
    stage: Stage,
    flag: Option<&'static str>,
    help: &'static str,
) -> Gate {
    Gate { name, default, stage, flag, is_retcd_only: false, help }
}

/// The gates of 3.6 and 3.7, and those of retcd.
pub(crate) const GATES: &[Gate] = &[
    Gate {
        name: "AutoPromoteLearners",
        default: false,
        stage: Stage::Alpha,
        // etcd does not start with an unknown gate, but ignores the variable and the file key of this flag.
        flag: Some("auto-promote-learners"),
        is_retcd_only: true,
        help: "As the leader, promote learners that have kept up for ten election timeouts. AllAlpha does not enable it.",
    },
    gate(
        "CompactHashCheck",
        false,
        Stage::Alpha,
        Some("experimental-compact-hash-check-enabled"),
        "Compare the members' compaction hashes periodically.",
    ),
    // No effect here: the gate decides whether renewing a known lease waits until earlier entries are applied. Both ways are
    // correct.
    gate("FastLeaseKeepAlive", true, Stage::Beta, None, "No effect in retcd."),
    gate(
        "InitialCorruptCheck",
        false,
        Stage::Alpha,
        Some("experimental-initial-corrupt-check"),
        "Compare this member's hash with its peers' before it serves clients.",
    ),
    gate(
        "LeaseCheckpoint",
        false,
        Stage::Alpha,
        Some("experimental-enable-lease-checkpoint"),
        "Preserve the remaining TTL of leases across leader changes.",
    ),
    gate(
        "LeaseCheckpointPersist",
        false,
        Stage::Alpha,
        Some("experimental-enable-lease-checkpoint-persist"),
        "Preserve lease checkpoints across restarts. Requires LeaseCheckpoint.",
    ),
    gate(
        "PriorityRequest",
        false,
        Stage::Alpha,
        None,
        "Still revoke leases while other writes fail with 'too many requests'.",
    ),
    gate(
        "SetMemberLocalAddr",
        false,
        Stage::Alpha,
        None,
        "Connect to peers from the first non-loopback IP address in --initial-advertise-peer-urls.",
    ),
    gate(
        "StopGRPCServiceOnDefrag",
        false,
        Stage::Alpha,
        Some("experimental-stop-grpc-service-on-defrag"),
        "Report NOT_SERVING in the gRPC health service during a defragmentation.",
    ),
    // No effect here: the comparisons of a transaction read from a view that writers do not change.
    gate(
        "TxnModeWriteWithSharedBuffer",
        true,
        Stage::Beta,
        Some("experimental-txn-mode-write-with-shared-buffer"),
        "No effect in retcd.",
    ),
];

/// The gates' values.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gates(Vec<Feature>);

impl Gates {
    /// Whether the gate of that name is on.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.0.iter().any(|feature| feature.name == name && feature.is_on)
    }

    /// Returns all gates, including `AllAlpha` and `AllBeta`.
    pub(crate) fn into_features(self) -> Vec<Feature> {
        self.0
    }

    /// Reads the gates from the flags.
    ///
    /// # Errors
    /// etcd's texts.
    pub(crate) fn of(get: &Lookup<'_>) -> Result<Self, String> {
        let text = get.text("feature-gates");
        let given = parse(&text)?;
        let named = |name: &str| given.iter().rev().find(|(known, _)| known == name).map(|g| g.1);
        let bulk = |stage: Stage| match stage {
            Stage::Alpha => named("AllAlpha"),
            Stage::Beta => named("AllBeta"),
        };
        let mut features: Vec<Feature> = [Stage::Alpha, Stage::Beta]
            .into_iter()
            .map(|stage| Feature {
                name: match stage {
                    Stage::Alpha => "AllAlpha",
                    Stage::Beta => "AllBeta",
                },
                stage: stage.name(),
                is_on: bulk(stage).unwrap_or(false),
            })
            .collect();
        for gate in GATES {
            let from_flag = match gate.flag.filter(|flag| get.is_given(flag)) {
                Some(flag) => {
                    let value = get.boolean(flag)?;
                    let are_arguments = [flag, "feature-gates"]
                        .iter()
                        .filter_map(|name| get.values.get(name))
                        .all(|given| given.source == Source::CommandLine);
                    if let Some(own) = named(gate.name).filter(|own| *own != value || are_arguments)
                    {
                        let name = gate.name;
                        return Err(format!(
                            "cannot specify both flags: --{flag}={value} and --feature-gates={name}={own} at the same time, \
                             please just use --feature-gates={name}={own}"
                        ));
                    }
                    Some(value)
                }
                None => None,
            };
            let on = from_flag
                .or_else(|| named(gate.name))
                .or_else(|| bulk(gate.stage).filter(|_| !gate.is_retcd_only))
                .unwrap_or(gate.default);
            if on || !gate.is_retcd_only {
                features.push(Feature { name: gate.name, stage: gate.stage.name(), is_on: on });
            }
        }
        let gates = Self(features);
        if gates.is_on("LeaseCheckpointPersist") && !gates.is_on("LeaseCheckpoint") {
            return Err(
                match get.is_given("experimental-enable-lease-checkpoint-persist") {
                    true => "setting experimental-enable-lease-checkpoint-persist requires experimental-enable-lease-checkpoint",
                    false => "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
                }
                .to_owned(),
            );
        }
        Ok(gates)
    }
}

/// Returns the first gate in `text` that this version of etcd does not know yet. An emulated 3.5 is not checked: it has no gates,
/// but `--feature-gates` is accepted there too, like most flags of later versions.
pub(crate) fn unknown_to(version: Version, text: &str) -> Option<String> {
    let given = parse(text).ok()?;
    let is_later = |name: &String| version.has_feature_gates() && !version.has_feature_gate(name);
    given.into_iter().map(|(name, _)| name).find(is_later)
}

/// Reads `A=true,B=false`.
///
/// # Errors
/// etcd's texts.
pub(crate) fn parse(text: &str) -> Result<Vec<(String, bool)>, String> {
    let mut given = Vec::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let Some((name, value)) = item.split_once('=') else {
            return Err(format!("missing bool value for {}", item.trim()));
        };
        let (name, value) = (name.trim(), value.trim());
        let value = go::boolean(value).ok_or_else(|| {
            format!(
                "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax"
            )
        })?;
        let is_known =
            matches!(name, "AllAlpha" | "AllBeta") || GATES.iter().any(|gate| gate.name == name);
        if !is_known {
            return Err(format!("unrecognized feature gate: {name}"));
        }
        given.push((name.to_owned(), value));
    }
    Ok(given)
}

/// Returns the gate that an old flag sets.
pub(crate) fn of_flag(flag: &str) -> Option<&'static str> {
    GATES.iter().find(|gate| gate.flag == Some(flag) && !gate.is_retcd_only).map(|gate| gate.name)
}
