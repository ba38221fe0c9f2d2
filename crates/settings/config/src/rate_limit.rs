//! The rules of `--rate-limits`.
//!
//! Any text can be a prefix or a user name, so a mistyped rule would be valid and limit nothing. The parser therefore refuses a name that
//! looks like a mistake. If such a name is meant, it goes into double quotes.

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU32;

use gotext::strconv;
use ipnet::IpNet;

const KINDS: [&str; 3] = ["user", "prefix", "address"];
const SYNTAX: &str =
    "use user:NAME=N, prefix:PREFIX=N or address:ADDRESS=N, with N requests a second, at least 1";

/// A limit on the requests that one member accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// The requests that it counts.
    pub scope: RateLimitScope,
    /// Requests a second. As many may arrive at once.
    pub per_second: NonZeroU32,
}

/// The requests that a [`RateLimit`] counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RateLimitScope {
    /// Those of one user.
    User(String),
    /// Those of each user that has no limit of its own, separately.
    EachUser,
    /// Those of all clients that read or write a key with this prefix, together.
    Prefix(String),
}

/// A limit on the requests from an address or a network. [`parse_rate_limits`] creates it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressRateLimit {
    /// `None` for each address that no other rule covers, separately.
    #[doc(hidden)]
    pub network: Option<IpNet>,
    #[doc(hidden)]
    pub per_second: NonZeroU32,
}

/// A limit of any kind.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub enum AnyRateLimit {
    Named(RateLimit),
    Address(AddressRateLimit),
}

/// Parses rules such as `user:alice=100`, `user:*=500`, `prefix:/events/=50` and `address:10.0.0.0/8=200`.
///
/// # Errors
/// A rule is malformed, or two have the same scope.
pub fn parse_rate_limits(
    rules: &[String],
) -> Result<(Vec<RateLimit>, Vec<AddressRateLimit>), String> {
    let (mut named, mut addresses, mut scopes) = (Vec::new(), Vec::new(), Vec::new());
    for rule in rules {
        let limit = parse(rule.trim())
            .map_err(|why| format!("invalid rule {rule:?} in --rate-limits: {why}"))?;
        if scopes.contains(&limit.scope()) {
            return Err(format!("--rate-limits has two rules for {}", limit.scope()));
        }
        scopes.push(limit.scope());
        match limit {
            AnyRateLimit::Named(limit) => named.push(limit),
            AnyRateLimit::Address(limit) => addresses.push(limit),
        }
    }
    Ok((named, addresses))
}

impl RateLimit {
    /// Like [`parse_rate_limits`], for rules about users and prefixes only.
    ///
    /// # Errors
    /// A rule is malformed or about an address, or two have the same scope.
    pub fn parse_all(rules: &[String]) -> Result<Vec<Self>, String> {
        match parse_rate_limits(rules)? {
            (limits, addresses) if addresses.is_empty() => Ok(limits),
            _ => Err("address rules need parse_rate_limits".to_owned()),
        }
    }
}

impl AnyRateLimit {
    #[doc(hidden)]
    pub const fn per_second(&self) -> NonZeroU32 {
        match self {
            Self::Named(limit) => limit.per_second,
            Self::Address(limit) => limit.per_second,
        }
    }

    /// Returns the rule without its rate.
    #[doc(hidden)]
    pub fn scope(&self) -> String {
        match self {
            Self::Named(limit) => limit.scope.to_string(),
            Self::Address(limit) => match limit.network {
                None => "address:*".to_owned(),
                Some(host) if host == IpNet::from(host.addr()) => {
                    format!("address:{}", host.addr())
                }
                Some(network) => format!("address:{network}"),
            },
        }
    }
}

fn parse(rule: &str) -> Result<AnyRateLimit, String> {
    if rule.starts_with(['"', '\'', '[']) {
        return Err("remove the quotes or brackets around the rules".to_owned());
    }
    let (kind, rest) = rule.split_once(':').ok_or(SYNTAX)?;
    if !KINDS.contains(&kind) {
        return Err(format!("{kind:?} is not a kind of rule; {SYNTAX}"));
    }
    let (name, rate) = rest.rsplit_once('=').ok_or(format!("it has no rate; {SYNTAX}"))?;
    if has_further_rule(name) && unquote(name).is_none() {
        return Err("it contains several rules; separate them with commas, or in YAML give each its own list item".to_owned());
    }
    let per_second = rate.parse().map_err(|_| {
        format!("the rate {rate:?} is not a whole number of requests a second, at least 1")
    })?;
    let scope = match (kind, name) {
        ("address", _) => {
            let network = (name != "*").then(|| parse_network(name)).transpose()?;
            return Ok(AnyRateLimit::Address(AddressRateLimit { network, per_second }));
        }
        ("user", "*") => RateLimitScope::EachUser,
        ("user", "" | "\"\"") => return Err("the user name is empty".to_owned()),
        ("user", _) => RateLimitScope::User(parse_name(name)?),
        _ => RateLimitScope::Prefix(parse_name(name)?),
    };
    Ok(AnyRateLimit::Named(RateLimit { scope, per_second }))
}

/// Whether a name contains a separator or the rate of one rule, and then the start of another.
fn has_further_rule(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let starts_rule =
        |part: &str| part.split_once(':').is_some_and(|(kind, _)| KINDS.contains(&kind));
    name.split([' ', ';']).skip(1).any(starts_rule)
        || name.split('=').skip(1).any(|rest| {
            rest.trim_start().starts_with(|first: char| first.is_ascii_digit())
                && (KINDS.iter().any(|kind| rest.contains(&format!("{kind}:")))
                    || rest.contains([' ', '\t', '\n', ',', ';']))
        })
}

fn unquote(name: &str) -> Option<String> {
    let (name, rest) =
        strconv::unquote_prefix(name.as_bytes()).filter(|_| name.starts_with('"'))?;
    String::from_utf8(name).ok().filter(|_| rest.is_empty())
}

fn parse_name(name: &str) -> Result<String, String> {
    if let Some(name) = unquote(name) {
        return Ok(name);
    }
    let is_quote = |character| "\"'`‘’“”„".contains(character);
    let mistake = if name.trim() != name {
        "has spaces around it"
    } else if name.starts_with(is_quote) || name.ends_with(is_quote) {
        "has quotes other than a pair of \""
    } else if name.ends_with('=') {
        "ends with ="
    } else if name.contains('*') {
        "contains *, which is no wildcard here"
    } else if name.contains("\\x") {
        "has an escape, which works only in double quotes"
    } else if !name.chars().all(strconv::is_print) {
        "has an invisible character"
    } else {
        return Ok(name.to_owned());
    };
    let quoted = strconv::quote(name.as_bytes());
    Err(format!("the name {mistake}; correct it, or if it is meant, write it as {quoted}"))
}

fn parse_network(text: &str) -> Result<IpNet, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let host = bare.parse::<IpAddr>().map(|address| IpNet::from(address.to_canonical()));
    let network =
        host.or_else(|_| bare.parse::<IpNet>().map(|network| network.trunc())).map_err(|_| {
            format!(
                "{text:?} is not an IP address without a port, a network such as 10.0.0.0/8, or *"
            )
        })?;
    if network.addr().is_unspecified() && network == IpNet::from(network.addr()) {
        return Err(format!(
            "no client has the address {text}; write * for each address, or 0.0.0.0/0 for all together"
        ));
    }
    if network.addr() != network.addr().to_canonical() {
        return Err("write an IPv4 network in IPv4 notation".to_owned());
    }
    Ok(network)
}

impl fmt::Display for RateLimitScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user:{name}"),
            Self::EachUser => f.write_str("user:*"),
            Self::Prefix(prefix) => write!(f, "prefix:{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_gets_the_scope_that_it_names() {
        for (rule, scope) in [
            ("prefix:=1", "prefix:"),
            ("prefix:/a b/k=v/=1", "prefix:/a b/k=v/"),
            ("prefix:/id=7/=1", "prefix:/id=7/"),
            (r#"prefix:"/a\x2c *="=1"#, "prefix:/a, *="),
            ("user:system:node:a=1", "user:system:node:a"),
            ("address:10.1.2.3/8=1", "address:10.0.0.0/8"),
            ("address:[::ffff:10.0.0.1]=1", "address:10.0.0.1"),
            ("address:*=1", "address:*"),
        ] {
            assert_eq!(parse(rule).map(|limit| limit.scope()).as_deref(), Ok(scope));
        }
    }

    #[test]
    fn rule_that_would_limit_nothing_is_refused_with_its_cause() {
        for separator in [" ", ";", "\r\n", "|", " and ", " - ", ",", ""] {
            let error = parse(&format!("prefix:/a/=1{separator}user:b=1")).unwrap_err();
            assert!(error.contains("several rules"), "{separator:?}: {error}");
        }
        for (rule, cause) in [
            ("prefix:/a/=1 /b/=1", "several rules"),
            ("prefix:/a/;prefix:/b/=1", "several rules"),
            ("address:0.0.0.0=1", "no client"),
            ("address:::ffff:10.0.0.0/104=1", "IPv4 notation"),
            ("prefix: /a/=1", "spaces"),
            ("user:a =1", "spaces"),
            ("prefix:'/a/'=1", "quotes"),
            ("prefix:“/a/”=1", "quotes"),
            ("[prefix:/a/=1", "brackets"),
            (r"prefix:/a\x2c=1", "escape"),
            ("prefix:/a/==1", "ends with ="),
            ("prefix:/a/*=1", "wildcard"),
            ("prefix:\u{200b}/a/=1", "invisible"),
            ("Prefix:/a/=1", "not a kind"),
            ("prefix:/a/:1", "no rate"),
            ("prefix:/a/=1/s", "whole number"),
            ("address:10.0.0.1:2379=1", "without a port"),
        ] {
            assert!(parse(rule).unwrap_err().contains(cause), "{rule}");
        }
    }
}
