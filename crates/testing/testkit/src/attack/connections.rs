//! Attacks with connections that send nothing, half a handshake, or random bytes, on every port.

use anyhow::Result;

use super::frames::{PREFACE, opening};
use super::traffic::AttackTraffic;
use super::victim::{Port, Victim};
use crate::random::Random;

/// Random bytes sent on each connection.
const GARBAGE_BYTES: usize = 4096;

pub(super) async fn silent(victim: &Victim, port: Port, count: usize) -> Result<AttackTraffic> {
    AttackTraffic::hold(victim, port, count, b"").await
}

/// The header of a TLS handshake record of 512 bytes, followed by only the first of them.
pub(super) async fn half_a_client_hello(
    victim: &Victim,
    port: Port,
    count: usize,
) -> Result<AttackTraffic> {
    let mut hello = vec![22, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
    hello.extend_from_slice(&[0xab; 50]);
    AttackTraffic::hold(victim, port, count, &hello).await
}

pub(super) async fn half_a_preface(victim: &Victim, count: usize) -> Result<AttackTraffic> {
    AttackTraffic::hold(victim, Port::Plain, count, &PREFACE[..PREFACE.len() / 2]).await
}

pub(super) async fn preface_and_silence(victim: &Victim, count: usize) -> Result<AttackTraffic> {
    AttackTraffic::hold(victim, Port::Plain, count, &opening(&[])).await
}

/// Random bytes on all ports, some of them after an HTTP/2 preface.
pub(super) async fn garbage(victim: &Victim, count: usize) -> Result<AttackTraffic> {
    let mut random = Random::new(1);
    let mut traffic = AttackTraffic::default();
    for index in 0..count {
        let noise: Vec<u8> = (0..GARBAGE_BYTES).map(|_| random.number().to_le_bytes()[0]).collect();
        let port = Port::ALL[index % Port::ALL.len()];
        let bytes = if index % 3 == 0 { [&opening(&[]), noise.as_slice()].concat() } else { noise };
        traffic.add(victim, port, 1, &bytes).await?;
    }
    Ok(traffic)
}

/// Connections that are closed as soon as they are made.
pub(super) async fn come_and_go(victim: &Victim, count: usize) -> Result<AttackTraffic> {
    for index in 0..count {
        drop(victim.connect(Port::ALL[index % Port::ALL.len()]).await?);
    }
    Ok(AttackTraffic::default())
}

/// More connections than the member has file descriptors for. The kernel keeps the rest in its accept queue.
pub(super) async fn out_of_descriptors(victim: &Victim) -> Result<AttackTraffic> {
    const LEFT: u64 = 20;
    victim.lower_descriptor_limit(LEFT)?;
    let mut traffic = AttackTraffic::default();
    for port in Port::ALL {
        traffic.add(victim, port, usize::try_from(LEFT)?, b"").await?;
    }
    Ok(traffic)
}
