//! Two rules for the exchange with a name server that hickory's resolver lacks.
//!
//! - A server without recursion sends an empty response for names that it does not know. hickory takes that as "no records", and
//!   drops the flags that tell the two apart. Here it is an error, so that the next server is asked.
//! - A server that rejects EDNS is asked again without it. So is a silent one: some servers and firewalls drop such queries, and
//!   hickory ignores an error response that does not repeat the question.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use hickory_resolver::config::ConnectionConfig;
use hickory_resolver::net::xfer::{DnsExchange, FirstAnswer as _};
use hickory_resolver::net::{DnsError, DnsHandle, NetError};
use hickory_resolver::proto::op::{DnsRequest, DnsResponse, ResponseCode};
use hickory_resolver::{ConnectionProvider, PoolContext};
use tokio::time::sleep;

use crate::network::Network;

/// Time after which an unanswered query is also sent without EDNS. A quarter of the usual dial timeout.
const EDNS_HEAD_START: Duration = Duration::from_millis(500);

/// Opens an [`Exchange`] for the resolver.
#[derive(Clone)]
pub(crate) struct Exchanges(pub(crate) Network);

impl ConnectionProvider for Exchanges {
    type Conn = Exchange;
    type FutureConn = BoxFuture<'static, Result<Exchange, NetError>>;
    type RuntimeProvider = Network;

    fn new_connection(
        &self,
        ip: IpAddr,
        config: &ConnectionConfig,
        context: &PoolContext,
    ) -> Result<Self::FutureConn, NetError> {
        Ok(self.0.new_connection(ip, config, context)?.map(|opened| opened.map(Exchange)).boxed())
    }

    fn runtime_provider(&self) -> &Network {
        &self.0
    }
}

/// A connection to a name server.
#[derive(Clone)]
pub(crate) struct Exchange(DnsExchange<Network>);

impl DnsHandle for Exchange {
    type Response = BoxStream<'static, Result<DnsResponse, NetError>>;
    type Runtime = Network;

    fn send(&self, request: DnsRequest) -> Self::Response {
        let server = self.0.clone();
        let exchange = async move {
            let mut plain = request.clone();
            plain.edns = None;
            let after_silence = async {
                sleep(EDNS_HEAD_START).await;
                server.send(plain.clone()).first_answer().await
            };
            let mut response = tokio::select! {
                biased;
                response = server.send(request).first_answer() => response?,
                Ok(response) = after_silence => response,
            };
            if may_reject_edns(&response) {
                response = server.send(plain).first_answer().await?;
            }
            if is_lame_referral(&response) {
                return Err(DnsError::ResponseCode(ResponseCode::Refused).into());
            }
            Ok(response)
        };
        stream::once(exchange).boxed()
    }
}

fn may_reject_edns(response: &DnsResponse) -> bool {
    use ResponseCode::{FormErr, NotImp, Refused, ServFail};
    matches!(response.response_code, FormErr | NotImp | Refused | ServFail)
}

fn is_lame_referral(response: &DnsResponse) -> bool {
    let knows = response.authoritative || response.recursion_available || response.soa().is_some();
    let is_empty = response.answers.is_empty() && !response.truncation;
    response.response_code == ResponseCode::NoError && is_empty && !knows
}
