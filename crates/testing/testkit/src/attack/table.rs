//! The attacks: their names, their memory limits, and how each is started.

use anyhow::Result;

use super::client::Client;
use super::traffic::AttackTraffic;
use super::victim::{Port, Victim};
use super::{Config, connections, http1, http2, streams};

/// An attack.
#[derive(Clone, Copy, Debug)]
pub struct Attack {
    /// Name in reports and filters.
    pub name: &'static str,
    /// Allowed growth of memory regardless of the number of connections, in MiB.
    fixed_mib: u64,
    /// Allowed growth of memory for each connection, stream or watch, in KiB.
    each_kib: u64,
    /// Connections, streams or watches: the configured number divided by this.
    divisor: usize,
    kind: AttackKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttackKind {
    SilentTls,
    SilentPlain,
    SilentPeer,
    SilentPeerTls,
    HalfAClientHello,
    HalfAPeerClientHello,
    HalfAPreface,
    PrefaceAndSilence,
    Garbage,
    ComeAndGo,
    OutOfDescriptors,
    EndlessHeaders,
    EndlessHeader,
    SlowHeaders,
    SlowBodies,
    LargeBodies,
    EndlessChunks,
    StrangeJson,
    DeafGatewayWatches,
    SilentWebSockets,
    EndlessWebSocketMessages,
    HugeMessages,
    CompressedMessages,
    HeaderLists,
    Continuations,
    RapidResets,
    MadeToReset,
    Pings,
    Settings,
    EmptyData,
    WindowUpdates,
    NotGrpc,
    DeafRanges,
    DeafStreams,
    DeafWatches,
    ManyStreams,
    SilentStreams,
}

const fn attack(
    name: &'static str,
    fixed_mib: u64,
    each_kib: u64,
    divisor: usize,
    kind: AttackKind,
) -> Attack {
    Attack { name, fixed_mib, each_kib, divisor, kind }
}

/// All attacks, in the order in which they run.
pub const fn attacks() -> &'static [Attack] {
    const ALL: &[Attack] = &[
        attack("silent-tls", 32, 16, 1, AttackKind::SilentTls),
        attack("silent-plain", 32, 32, 4, AttackKind::SilentPlain),
        attack("silent-peer", 32, 16, 10, AttackKind::SilentPeer),
        attack("silent-peer-tls", 32, 16, 10, AttackKind::SilentPeerTls),
        attack("half-client-hello", 32, 64, 10, AttackKind::HalfAClientHello),
        attack("half-peer-client-hello", 32, 64, 10, AttackKind::HalfAPeerClientHello),
        attack("half-preface", 32, 64, 10, AttackKind::HalfAPreface),
        attack("preface-and-silence", 32, 64, 10, AttackKind::PrefaceAndSilence),
        attack("garbage", 32, 64, 10, AttackKind::Garbage),
        attack("come-and-go", 32, 4, 2, AttackKind::ComeAndGo),
        attack("out-of-descriptors", 32, 0, 1, AttackKind::OutOfDescriptors),
        attack("endless-headers", 32, 0, 1, AttackKind::EndlessHeaders),
        attack("endless-header", 32, 0, 1, AttackKind::EndlessHeader),
        attack("slow-headers", 32, 64, 10, AttackKind::SlowHeaders),
        attack("slow-bodies", 32, 64, 10, AttackKind::SlowBodies),
        attack("large-bodies", 64, 0, 1, AttackKind::LargeBodies),
        attack("endless-chunks", 64, 0, 1, AttackKind::EndlessChunks),
        attack("strange-json", 96, 0, 100, AttackKind::StrangeJson),
        attack("deaf-gateway-watches", 64, 16, 10, AttackKind::DeafGatewayWatches),
        attack("silent-websockets", 32, 64, 10, AttackKind::SilentWebSockets),
        attack("endless-websocket-messages", 64, 0, 1, AttackKind::EndlessWebSocketMessages),
        attack("huge-messages", 64, 0, 1, AttackKind::HugeMessages),
        attack("compressed-messages", 32, 0, 1, AttackKind::CompressedMessages),
        attack("header-lists", 32, 0, 1, AttackKind::HeaderLists),
        attack("continuations", 32, 0, 1, AttackKind::Continuations),
        attack("rapid-resets", 64, 0, 1, AttackKind::RapidResets),
        attack("made-to-reset", 64, 0, 1, AttackKind::MadeToReset),
        attack("pings", 32, 0, 1, AttackKind::Pings),
        attack("settings", 32, 0, 1, AttackKind::Settings),
        attack("empty-data", 32, 0, 1, AttackKind::EmptyData),
        attack("window-updates", 32, 0, 1, AttackKind::WindowUpdates),
        attack("not-grpc", 64, 0, 1, AttackKind::NotGrpc),
        attack("deaf-ranges", 256, 0, 1, AttackKind::DeafRanges),
        attack("deaf-streams", 256, 0, 1, AttackKind::DeafStreams),
        attack("deaf-watches", 64, 16, 10, AttackKind::DeafWatches),
        attack("many-streams", 32, 32, 10, AttackKind::ManyStreams),
        attack("silent-streams", 32, 32, 10, AttackKind::SilentStreams),
    ];
    ALL
}

impl Attack {
    /// Starts the attack. It lasts until the returned value is dropped.
    pub(super) async fn launch(
        &self,
        victim: &Victim,
        client: &Client,
        connections: usize,
    ) -> Result<AttackTraffic> {
        let count = connections / self.divisor;
        match self.kind {
            AttackKind::SilentTls => connections::silent(victim, Port::Tls, count).await,
            AttackKind::SilentPlain => connections::silent(victim, Port::Plain, count).await,
            AttackKind::SilentPeer => connections::silent(victim, Port::Peer, count).await,
            AttackKind::SilentPeerTls => connections::silent(victim, Port::PeerTls, count).await,
            AttackKind::HalfAClientHello => {
                connections::half_a_client_hello(victim, Port::Tls, count).await
            }
            AttackKind::HalfAPeerClientHello => {
                connections::half_a_client_hello(victim, Port::PeerTls, count).await
            }
            AttackKind::HalfAPreface => connections::half_a_preface(victim, count).await,
            AttackKind::PrefaceAndSilence => connections::preface_and_silence(victim, count).await,
            AttackKind::Garbage => connections::garbage(victim, count).await,
            AttackKind::ComeAndGo => connections::come_and_go(victim, count).await,
            AttackKind::OutOfDescriptors => connections::out_of_descriptors(victim).await,
            AttackKind::EndlessHeaders => http1::endless_headers(victim).await,
            AttackKind::EndlessHeader => http1::endless_header(victim).await,
            AttackKind::SlowHeaders => http1::slow_headers(victim, count).await,
            AttackKind::SlowBodies => http1::slow_bodies(victim, count).await,
            AttackKind::LargeBodies => http1::large_bodies(victim).await,
            AttackKind::EndlessChunks => http1::endless_chunks(victim).await,
            AttackKind::StrangeJson => http1::strange_json(victim, count).await,
            AttackKind::DeafGatewayWatches => http1::deaf_gateway_watches(victim, count).await,
            AttackKind::SilentWebSockets => http1::silent_websockets(victim, count).await,
            AttackKind::EndlessWebSocketMessages => http1::endless_websocket_messages(victim).await,
            AttackKind::HugeMessages => streams::huge_messages(victim).await,
            AttackKind::CompressedMessages => streams::compressed_messages(victim).await,
            AttackKind::HeaderLists => http2::header_lists(victim).await,
            AttackKind::Continuations => http2::continuations(victim).await,
            AttackKind::RapidResets => http2::rapid_resets(victim).await,
            AttackKind::MadeToReset => http2::made_to_reset(victim).await,
            AttackKind::Pings => http2::pings(victim).await,
            AttackKind::Settings => http2::settings(victim).await,
            AttackKind::EmptyData => http2::empty_data(victim).await,
            AttackKind::WindowUpdates => http2::window_updates(victim).await,
            AttackKind::NotGrpc => http2::not_grpc(victim).await,
            AttackKind::DeafRanges => streams::deaf_ranges(victim).await,
            AttackKind::DeafStreams => streams::deaf_streams(victim, client).await,
            AttackKind::DeafWatches => streams::deaf_watches(victim, client, count).await,
            AttackKind::ManyStreams => streams::many_streams(victim, count).await,
            AttackKind::SilentStreams => streams::silent_streams(victim, count).await,
        }
    }

    /// Checks that only some attacks need, made while the attack lasts.
    pub(super) async fn check_during_attack(&self, victim: &Victim, config: &Config) -> Result<()> {
        let is = |kind: &[AttackKind]| kind.contains(&self.kind);
        // The attacked port must still serve other clients.
        if is(&[AttackKind::SilentTls, AttackKind::HalfAClientHello]) {
            victim.put_over_tls().await?;
        }
        if is(&[
            AttackKind::SilentPeer,
            AttackKind::SilentPeerTls,
            AttackKind::SlowHeaders,
            AttackKind::Garbage,
        ]) {
            victim.check_peer_port().await?;
        }
        if is(&[AttackKind::OutOfDescriptors]) && config.is_bound {
            victim.check_idle().await?;
        }
        Ok(())
    }

    /// Restores the member's limit of descriptors, if the attack has lowered it.
    pub(super) fn restore_member(&self, victim: &Victim) -> Result<()> {
        victim.restore_descriptor_limit()
    }

    /// Returns true if the member must accept new connections during the attack.
    pub(super) fn allows_new_connections(&self) -> bool {
        self.kind != AttackKind::OutOfDescriptors
    }

    /// Returns true if the member must close the attack's connections itself, after its handshake timeout.
    pub(super) fn must_be_closed_by_member(&self) -> bool {
        self.kind == AttackKind::SilentTls
    }

    /// Allowed growth of memory, in KiB.
    pub(super) fn limit_kib(&self, connections: usize) -> u64 {
        let count = u64::try_from(connections / self.divisor).unwrap_or(u64::MAX);
        self.fixed_mib * 1024 + count.saturating_mul(self.each_kib)
    }
}
