//! Both sides of real handshakes over loopback sockets: which certificates are accepted, and which changes work
//! without a restart.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, SerialNumber,
};
use testenv::pki;
use tls::{Acceptor, Ciphers, Connector, Names, Pair, Settings, Versions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A CA, whose certificates are files in a folder.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: PathBuf,
    next_serial: AtomicU64,
}

impl Authority {
    fn new(folder: &Path, name: &str) -> Self {
        Self::until(folder, name, 4096)
    }

    /// Creates a CA whose certificate expires at the start of `year`.
    fn until(folder: &Path, name: &str, year: i32) -> Self {
        let (mut params, folder) = (pki::params(name, &[]), folder.join(name));
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        fs::create_dir(&folder).unwrap();
        let issuer = pki::ca(params, &folder.join("ca.pem"));
        Self { issuer, folder, next_serial: AtomicU64::new(0x1f) }
    }

    fn ca(&self) -> Option<PathBuf> {
        Some(self.folder.join("ca.pem"))
    }

    /// Signs a new certificate. Its common name is also the name of its files.
    fn sign(&self, name: &str, hosts: &[&str]) -> Pair {
        self.finish(name, pki::params(name, hosts))
    }

    fn finish(&self, name: &str, mut params: CertificateParams) -> Pair {
        let serial = self.next_serial.fetch_add(1, Ordering::Relaxed);
        params.serial_number = Some(SerialNumber::from(serial));
        let [certificate, key] = pki::sign(&self.issuer, &params, &self.folder, name);
        Pair { certificate, key }
    }

    /// Returns a revocation list with these serial numbers, as DER or PEM.
    fn revoke(&self, serials: &[u64], is_pem: bool) -> Vec<u8> {
        let list = pki::revoke(&self.issuer, serials.iter().map(|&serial| serial.into()));
        if is_pem { list.pem().unwrap().into_bytes() } else { list.der().to_vec() }
    }
}

/// Connects a client and a server. Returns the outcome on each side, the server's first; an error as text.
async fn meet(
    server: &Settings,
    client: &Settings,
    name: &str,
) -> (Result<(), String>, Result<(), String>) {
    let acceptor = Acceptor::new(server, &["h2", "http/1.1"]).unwrap();
    let connector = Connector::new(client, &[]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let (socket, _) = listener.accept().await?;
        let mut stream = acceptor.accept(socket).await?;
        let mut read = [0; 4];
        stream.read_exact(&mut read).await?;
        assert_eq!(&read, b"ping");
        stream.write_all(b"pong").await?;
        stream.shutdown().await
    };
    let dialling = async {
        let socket = TcpStream::connect(address).await?;
        let mut stream = connector.connect(socket, name).await?;
        stream.write_all(b"ping").await?;
        // With TLS 1.3 a client learns only here that its certificate was rejected.
        let mut read = [0; 4];
        stream.read_exact(&mut read).await?;
        assert_eq!(&read, b"pong");
        Ok(())
    };
    let (accepted, dialled): (io::Result<()>, io::Result<()>) = tokio::join!(accepting, dialling);
    let text = |error: io::Error| error.to_string();
    (accepted.map_err(text), dialled.map_err(text))
}

async fn is_let_in(server: &Settings, client: &Settings) -> bool {
    matches!(meet(server, client, "127.0.0.1").await, (Ok(()), Ok(())))
}

#[tokio::test]
async fn tls_server_certificate_needs_a_trusted_ca_and_the_right_name() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let (ours, other) =
        (Authority::new(folder.path(), "ours"), Authority::new(folder.path(), "other"));
    let server = Settings {
        pair: Some(ours.sign("server", &["127.0.0.1", "localhost"])),
        ..Settings::default()
    };
    let client = |ca| Settings { trusted_ca: ca, ..Settings::default() };
    for name in ["127.0.0.1", "localhost"] {
        assert_eq!(meet(&server, &client(ours.ca()), name).await, (Ok(()), Ok(())), "{name}");
    }
    let (_, refused) = meet(&server, &client(ours.ca()), "elsewhere").await;
    assert_eq!(
        refused.unwrap_err(),
        "tls: failed to verify certificate: x509: certificate is valid for localhost, not elsewhere"
    );
    let (_, refused) = meet(&server, &client(other.ca()), "localhost").await;
    let unknown =
        "tls: failed to verify certificate: x509: certificate signed by unknown authority";
    assert_eq!(refused.unwrap_err(), unknown);
    let careless = Settings { skip_server_check: true, ..Settings::default() };
    assert_eq!(meet(&server, &careless, "elsewhere").await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn tls_client_without_a_trusted_certificate_is_rejected() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let (ours, other) =
        (Authority::new(folder.path(), "ours"), Authority::new(folder.path(), "other"));
    // A trusted CA file alone makes client certificates required.
    let server = Settings {
        pair: Some(ours.sign("server", &["127.0.0.1"])),
        trusted_ca: ours.ca(),
        ..Settings::default()
    };
    let client = |pair| Settings { trusted_ca: ours.ca(), pair, ..Settings::default() };
    assert!(is_let_in(&server, &client(Some(ours.sign("client", &[])))).await);
    let (refused, _) = meet(&server, &client(None), "127.0.0.1").await;
    assert_eq!(refused.unwrap_err(), "tls: client didn't provide a certificate");
    let (refused, _) = meet(&server, &client(Some(other.sign("client", &[]))), "127.0.0.1").await;
    assert!(refused.unwrap_err().ends_with("x509: certificate signed by unknown authority"));
    // There can be separate certificates for dialled and accepted connections.
    let two = Settings {
        client_pair: Some(ours.sign("as-client", &[])),
        ..client(Some(other.sign("as-server", &[])))
    };
    assert!(is_let_in(&server, &two).await);
}

#[tokio::test]
async fn tls_allowed_names_restrict_client_certificates() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = |names| Settings {
        pair: Some(ours.sign("server", &["127.0.0.1"])),
        trusted_ca: ours.ca(),
        names,
        ..Settings::default()
    };
    let client = |pair| Settings { trusted_ca: ours.ca(), pair: Some(pair), ..Settings::default() };
    let list = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    let (alice, bob) =
        (ours.sign("alice", &["a.example.org"]), ours.sign("bob", &["b.example.org"]));
    for names in [
        Names::Common(list(&["carol", "alice"])),
        Names::Hosts(list(&["a.example.org", "10.0.0.1"])),
    ] {
        let server = server(names);
        assert!(is_let_in(&server, &client(alice.clone())).await);
        let (refused, _) = meet(&server, &client(bob.clone()), "127.0.0.1").await;
        assert!(refused.unwrap_err().contains("client certificate authentication failed"));
        // The client's error, which operators search for.
        let acceptor = Acceptor::new(&server, &["h2"]).unwrap();
        let connector = Connector::new(&client(bob.clone()), &[]).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let refusing = async { acceptor.accept(listener.accept().await.unwrap().0).await.is_err() };
        let told = async {
            let socket = TcpStream::connect(address).await.unwrap();
            let mut stream = connector.connect(socket, "127.0.0.1").await?;
            stream.read_u8().await
        };
        let (is_refused, told) = tokio::join!(refusing, told);
        assert!(is_refused);
        assert_eq!(told.unwrap_err().to_string(), "remote error: tls: bad certificate");
    }
    assert!(Names::of(list(&["a"]), list(&["b"])).is_err());
}

#[tokio::test]
async fn tls_crl_file_is_read_at_each_handshake() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let list = folder.path().join("revoked.crl");
    let server = Settings {
        pair: Some(ours.sign("server", &["127.0.0.1"])),
        trusted_ca: ours.ca(),
        revoked: Some(list.clone()),
        ..Settings::default()
    };
    // The server's certificate has the serial number 0x1f.
    let client = Settings {
        trusted_ca: ours.ca(),
        pair: Some(ours.sign("client", &[])),
        ..Settings::default()
    };
    for is_pem in [false, true] {
        fs::write(&list, ours.revoke(&[0x77], is_pem)).unwrap();
        assert!(is_let_in(&server, &client).await);
        fs::write(&list, ours.revoke(&[0x77, 0x20], is_pem)).unwrap();
        let (refused, _) = meet(&server, &client, "127.0.0.1").await;
        assert!(refused.unwrap_err().contains("transport: certificate serial 20 revoked"));
    }
    // A running listener keeps the last list. One that never had any refuses all clients.
    let running = Acceptor::new(&server, &[]).unwrap();
    let before = running.files().pop().unwrap();
    fs::write(&list, "not a list").unwrap();
    let after = running.files().pop().unwrap();
    assert!(after.error.is_some() && after.in_use == before.in_use && before.in_use.len() == 1);
    assert!(!is_let_in(&server, &client).await);
}

#[tokio::test]
async fn open_connection_fails_once_its_certificate_is_revoked_or_its_ca_or_name_is_removed() {
    let _watchdog = testenv::watchdog();
    let check = async |change: &str| {
        let folder = tempfile::tempdir().unwrap();
        let (ours, other) =
            (Authority::new(folder.path(), "ours"), Authority::new(folder.path(), "other"));
        let list = folder.path().join("revoked.crl");
        fs::write(&list, ours.revoke(&[], false)).unwrap();
        // Their serial numbers are 0x1f and 0x20.
        let [server, client] = ["server", "client"].map(|name| Settings {
            pair: Some(ours.sign(name, &["127.0.0.1"])),
            trusted_ca: ours.ca(),
            revoked: Some(list.clone()),
            names: Names::Common(vec!["server".to_owned(), "client".to_owned()]),
            ..Settings::default()
        });
        let acceptor = Acceptor::new(&server, &[]).unwrap();
        let connector = Connector::for_peers(&client).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepting = async { acceptor.accept(listener.accept().await?.0).await };
        let (accepted, dialled) = tokio::join!(accepting, connector.connect(socket, "127.0.0.1"));
        let (mut accepted, mut dialled) = (accepted.unwrap(), dialled.unwrap());

        // The revocation of another certificate changes nothing. `files` reloads at once.
        fs::write(&list, ours.revoke(&[0x77], false)).unwrap();
        assert!(!acceptor.files().is_empty() && !connector.files().is_empty());
        dialled.write_all(b"a").await.unwrap();
        accepted.write_all(b"b").await.unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), b'a');

        match change {
            "client" => fs::write(&list, ours.revoke(&[0x77, 0x20], false)).unwrap(),
            "server" => fs::write(&list, ours.revoke(&[0x77, 0x1f], false)).unwrap(),
            "client's name" => acceptor.set_names(&Names::Common(vec!["server".to_owned()])),
            "server's name" => connector.set_names(&Names::Common(vec!["client".to_owned()])),
            _ => fs::rename(other.ca().unwrap(), ours.ca().unwrap()).unwrap(),
        }
        // No handshake follows that would reload the files.
        let verifying = if change.starts_with("server") { &mut dialled } else { &mut accepted };
        while verifying.write_all(b"c").await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        let refused = verifying.read_u8().await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionAborted, "{change}: {refused}");
    };
    tokio::join!(
        check("client"),
        check("server"),
        check("CA"),
        check("client's name"),
        check("server's name")
    );
}

#[tokio::test]
async fn tls_certificate_is_reloaded_for_the_next_handshake() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (Authority::new(folder.path(), "old"), Authority::new(folder.path(), "new"));
    let pair = old.sign("server", &["127.0.0.1"]);
    let acceptor =
        Acceptor::new(&Settings { pair: Some(pair.clone()), ..Settings::default() }, &[]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let shows = async |ca: Option<PathBuf>| {
        let trusting = Settings { trusted_ca: ca, ..Settings::default() };
        let connector = Connector::new(&trusting, &[]).unwrap();
        let accepting = async { acceptor.accept(listener.accept().await?.0).await };
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (_, dialled) = tokio::join!(accepting, connector.connect(socket, "127.0.0.1"));
        dialled.is_ok()
    };
    assert!(shows(old.ca()).await);
    let replacement = new.sign("server", &["127.0.0.1"]);
    fs::rename(replacement.key, &pair.key).unwrap();
    // In between, the key does not belong to the certificate, so the old pair stays in use.
    assert!(shows(old.ca()).await);
    assert!(acceptor.files()[0].error.as_ref().unwrap().contains("KeyMismatch"));
    let whole = fs::read_to_string(&replacement.certificate).unwrap();
    for incomplete in [String::new(), format!("{whole}---"), format!("{whole}{}", &whole[..90])] {
        fs::write(&pair.certificate, incomplete).unwrap();
        assert!(shows(old.ca()).await);
    }
    fs::rename(replacement.certificate, &pair.certificate).unwrap();
    assert!(shows(new.ca()).await);
    assert!(!shows(old.ca()).await);
}

/// To rotate a CA, an operator adds the new one to the file, replaces the certificates, and then removes the old one.
#[tokio::test]
async fn tls_trusted_ca_file_is_reloaded_for_the_next_handshake() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (Authority::new(folder.path(), "old"), Authority::new(folder.path(), "new"));
    let read = |authority: &Authority| fs::read(authority.ca().unwrap()).unwrap();
    let bundle = folder.path().join("bundle.pem");
    fs::write(&bundle, read(&old)).unwrap();
    let settings = |pair| Settings {
        pair: Some(pair),
        trusted_ca: Some(bundle.clone()),
        ..Settings::default()
    };
    let acceptor = Acceptor::new(&settings(old.sign("server", &["127.0.0.1"])), &[]).unwrap();
    let of_old = Connector::new(&settings(old.sign("client", &[])), &[]).unwrap();
    let of_new = Connector::new(&settings(new.sign("client2", &[])), &[]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let meets = async |connector: &Connector| {
        let accepting = async { acceptor.accept(listener.accept().await?.0).await };
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, dialled) = tokio::join!(accepting, connector.connect(socket, "127.0.0.1"));
        (accepted.is_ok(), dialled.is_ok())
    };
    // With TLS 1.3 a client only learns later that it was rejected.
    assert_eq!(meets(&of_old).await, (true, true));
    assert!(!meets(&of_new).await.0);
    fs::write(&bundle, [read(&old), read(&new)].concat()).unwrap();
    assert_eq!(meets(&of_old).await, (true, true));
    assert_eq!(meets(&of_new).await, (true, true));
    // An incomplete file changes nothing.
    fs::write(&bundle, "-----BEGIN CERTIFICATE-----\nMII").unwrap();
    assert_eq!(meets(&of_new).await, (true, true));
    fs::write(&bundle, read(&new)).unwrap();
    // The old CA signed the server's own certificate.
    assert!(!meets(&of_new).await.1);
    assert!(!meets(&of_old).await.0);
}

#[tokio::test]
async fn tls_generated_certificate_is_reused() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let fixtures = folder.path().join("fixtures/peer");
    let hosts = ["127.0.0.1".to_owned(), "127.0.0.1".to_owned(), "localhost".to_owned()];
    let made = tls::generate(&fixtures, &hosts, 1).unwrap();
    assert!(made.is_new);
    let before = fs::read(&made.pair.certificate).unwrap();
    assert!(!tls::generate(&fixtures, &hosts, 1).unwrap().is_new);
    assert_eq!(fs::read(&made.pair.certificate).unwrap(), before);
    let mode = |path: &Path| {
        use std::os::unix::fs::PermissionsExt as _;
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    };
    assert_eq!((mode(&made.pair.key), mode(&fixtures)), (0o600, 0o700));

    let both =
        Settings { pair: Some(made.pair.clone()), skip_server_check: true, ..Settings::default() };
    assert!(is_let_in(&both, &both).await);
    // A client that trusts this very certificate accepts it.
    let trusting =
        Settings { trusted_ca: Some(made.pair.certificate.clone()), ..Settings::default() };
    assert!(is_let_in(&both, &trusting).await);
    assert!(tls::generate(&fixtures, &hosts, 0).is_err());
}

/// Certificates are generated again if a crash has left them empty or cut off. Files of the user stay as they are.
#[tokio::test]
async fn tls_generated_certificate_is_replaced_after_a_crash() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let hosts = ["127.0.0.1".to_owned()];
    let made = tls::generate(folder.path(), &hosts, 1).unwrap();
    let Pair { certificate, key } = &made.pair;
    let works = async || {
        let pair = Some(made.pair.clone());
        let both = Settings { pair, skip_server_check: true, ..Settings::default() };
        is_let_in(&both, &both).await
    };
    for file in [certificate, key] {
        let text = fs::read(file).unwrap();
        for damaged in [
            Vec::new(),
            vec![0; text.len()],
            text[..7].to_vec(),
            text[..text.len() / 2].to_vec(),
            text[..text.len() - 4].to_vec(),
            [&text[..100], &[0; 50]].concat(),
        ] {
            let key_before = fs::read(key).unwrap();
            fs::write(file, &damaged).unwrap();
            let again = tls::generate(folder.path(), &hosts, 1).unwrap();
            assert_eq!((again.is_new, again.has_new_key), (true, file == key), "{damaged:?}");
            assert_eq!(fs::read(key).unwrap() == key_before, file == certificate);
            assert!(works().await, "{damaged:?}");
            assert!(!tls::generate(folder.path(), &hosts, 1).unwrap().is_new);
        }
    }
    let mut names: Vec<_> =
        fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["cert.pem", "key.pem"]);

    let ours = Authority::new(folder.path(), "ours").sign("user", &["127.0.0.1"]);
    fs::copy(&ours.certificate, certificate).unwrap();
    fs::write(key, "").unwrap();
    let refused = tls::generate(folder.path(), &hosts, 1).unwrap_err().to_string();
    assert!(refused.contains("cert.pem was not generated by etcd"), "{refused}");
    assert_eq!(fs::read(certificate).unwrap(), fs::read(&ours.certificate).unwrap());
    // The certificate is generated for the user's key.
    fs::copy(&ours.key, key).unwrap();
    fs::remove_file(certificate).unwrap();
    assert!(!tls::generate(folder.path(), &hosts, 1).unwrap().has_new_key);
    assert_eq!(fs::read(key).unwrap(), fs::read(&ours.key).unwrap());
    assert!(works().await);
}

#[tokio::test]
async fn tls_self_signed_ca_certificate_is_accepted_if_it_is_trusted() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let pair =
        Pair { certificate: folder.path().join("one.pem"), key: folder.path().join("one-key.pem") };
    fs::write(&pair.certificate, certificate.pem()).unwrap();
    fs::write(&pair.key, key.serialize_pem()).unwrap();
    let all = Settings {
        trusted_ca: Some(pair.certificate.clone()),
        pair: Some(pair.clone()),
        ..Settings::default()
    };
    assert!(is_let_in(&all, &all).await);
    let (_, refused) = meet(&all, &all, "elsewhere").await;
    assert!(refused.unwrap_err().ends_with("wanted to match elsewhere"));
    let other = Authority::new(folder.path(), "other");
    let strangers = Settings { trusted_ca: other.ca(), ..Settings::default() };
    let (_, refused) = meet(&all, &strangers, "127.0.0.1").await;
    refused.unwrap_err();
}

/// Splits a DER sequence into its items.
fn items(sequence: &[u8]) -> Vec<&[u8]> {
    let header = |der: &[u8]| match der[1] {
        len @ ..=0x7f => (2, usize::from(len)),
        0x81 => (3, usize::from(der[2])),
        _ => (4, usize::from(u16::from_be_bytes([der[2], der[3]]))),
    };
    let (begin, len) = header(sequence);
    let (mut rest, mut found) = (&sequence[begin..begin + len], Vec::new());
    while !rest.is_empty() {
        let (begin, len) = header(rest);
        let (item, behind) = rest.split_at(begin + len);
        found.push(item);
        rest = behind;
    }
    found
}

fn der(tag: u8, contents: &[u8]) -> Vec<u8> {
    let len = u16::try_from(contents.len()).unwrap();
    let [high, low] = len.to_be_bytes();
    match len {
        ..=0x7f => [&[tag, low], contents].concat(),
        0x80..=0xff => [&[tag, 0x81, low], contents].concat(),
        _ => [&[tag, 0x82, high, low], contents].concat(),
    }
}

/// Turns a v3 certificate into a v1 certificate without version and extensions, as `openssl x509 -req` created for a
/// long time.
fn make_old(pair: &Pair, signer: &KeyPair) {
    use base64::Engine as _;
    use rcgen::SigningKey as _;
    use rustls::pki_types::pem::PemObject as _;
    let certificate = rustls::pki_types::CertificateDer::from_pem_file(&pair.certificate).unwrap();
    let [signed, algorithm, _] = items(&certificate)[..] else { panic!("no certificate") };
    let kept = items(signed).into_iter().filter(|item| !matches!(item[0], 0xa0 | 0xa3));
    let signed = der(0x30, &kept.collect::<Vec<_>>().concat());
    let signature = der(0x03, &[&[0], &signer.sign(&signed).unwrap()[..]].concat());
    let old = der(0x30, &[&signed, algorithm, &signature].concat());
    let text = base64::prelude::BASE64_STANDARD.encode(old);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    fs::write(&pair.certificate, pem).unwrap();
}

#[tokio::test]
async fn tls_x509_v1_client_certificate_is_accepted_if_a_trusted_ca_signed_it() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let (ours, other) =
        (Authority::new(folder.path(), "ours"), Authority::new(folder.path(), "other"));
    let server = |names, versions| Settings {
        pair: Some(ours.sign("server", &["127.0.0.1"])),
        trusted_ca: ours.ca(),
        check_origin: true,
        names,
        versions,
        ..Settings::default()
    };
    let old = |authority: &Authority, name: &str, signer: &KeyPair| {
        let pair = authority.sign(name, &["10.9.9.9"]);
        make_old(&pair, signer);
        Settings { trusted_ca: ours.ca(), pair: Some(pair), ..Settings::default() }
    };
    let client = old(&ours, "client", ours.issuer.key());
    let list = |name: &str| vec![name.to_owned()];
    for (versions, names, passes) in [
        (("TLS1.2", "TLS1.2"), Names::Any, true),
        (("TLS1.3", ""), Names::Any, true),
        (("", ""), Names::Common(list("client")), true),
        (("", ""), Names::Common(list("somebody")), false),
        // Host names are in an extension, and v1 has none.
        (("", ""), Names::Hosts(list("10.9.9.9")), false),
    ] {
        let server = server(names.clone(), Versions::parse(versions.0, versions.1).unwrap());
        assert_eq!(is_let_in(&server, &client).await, passes, "{versions:?} {names:?}");
    }
    let any = server(Names::Any, Versions::default());
    // Signed by another CA, whether or not the certificate names it; and used without its key.
    let mut thief = client.clone();
    thief.pair = Some(Pair {
        key: ours.sign("thief", &[]).key,
        certificate: client.pair.clone().unwrap().certificate,
    });
    assert!(Connector::new(&thief, &[]).is_err());
    for stranger in
        [old(&other, "stranger", other.issuer.key()), old(&ours, "forged", other.issuer.key())]
    {
        let (refused, _) = meet(&any, &stranger, "127.0.0.1").await;
        assert!(refused.unwrap_err().ends_with("x509: certificate signed by unknown authority"));
    }
    // A revoked certificate.
    let revoked = folder.path().join("revoked.crl");
    fs::write(&revoked, ours.revoke(&(0..0x80).collect::<Vec<_>>(), true)).unwrap();
    assert!(!is_let_in(&Settings { revoked: Some(revoked), ..any.clone() }, &client).await);
    // A server can use such a certificate, but only clients that skip the check accept it.
    let server = Settings { pair: client.pair.clone(), ..Settings::default() };
    let careless = Settings { skip_server_check: true, ..Settings::default() };
    assert!(is_let_in(&server, &careless).await);
    let careful = Settings { trusted_ca: ours.ca(), ..Settings::default() };
    let (_, refused) = meet(&server, &careful, "client").await;
    assert!(refused.unwrap_err().contains("legacy Common Name"));
}

#[tokio::test]
async fn tls_client_may_use_a_ca_certificate_but_a_trusted_leaf_cannot_sign() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = |ca| Settings {
        pair: Some(ours.sign("server", &["127.0.0.1"])),
        trusted_ca: ca,
        ..Settings::default()
    };
    let calls = |pair| Settings { trusted_ca: ours.ca(), pair: Some(pair), ..Settings::default() };
    // An intermediate CA, with or without extended key usages.
    let below = |name: &str, uses: &[ExtendedKeyUsagePurpose]| {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = uses.to_vec();
        ours.finish(name, params)
    };
    let (any, servers) =
        (below("any", &[]), below("servers", &[ExtendedKeyUsagePurpose::ServerAuth]));
    assert!(is_let_in(&server(ours.ca()), &calls(any)).await);
    let (refused, _) = meet(&server(ours.ca()), &calls(servers), "127.0.0.1").await;
    assert!(refused.unwrap_err().ends_with("incompatible key usage"));
    // A single client whose own certificate is trusted, but not the CA that signed it.
    let (one, two) = (ours.sign("one", &[]), ours.sign("two", &[]));
    let pinned = server(Some(one.certificate.clone()));
    assert!(is_let_in(&pinned, &calls(one.clone())).await);
    assert!(!is_let_in(&pinned, &calls(two)).await);
    // Its key could sign certificates for others, but those are rejected.
    let signer = KeyPair::from_pem(&fs::read_to_string(&one.key).unwrap()).unwrap();
    let mut itself = CertificateParams::new(Vec::new()).unwrap();
    itself.distinguished_name.push(DnType::CommonName, "one");
    let issuer = rcgen::Issuer::new(itself, signer);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let forged = CertificateParams::new(Vec::new()).unwrap().signed_by(&key, &issuer).unwrap();
    let pair = Pair { certificate: folder.path().join("f.pem"), key: folder.path().join("f.key") };
    fs::write(&pair.certificate, forged.pem()).unwrap();
    fs::write(&pair.key, key.serialize_pem()).unwrap();
    assert!(!is_let_in(&pinned, &calls(pair)).await);
}

#[tokio::test]
async fn tls_expired_ca_is_not_trusted() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let over = Authority::until(folder.path(), "over", 2020);
    let server = |ca| Settings {
        pair: Some(over.sign("server", &["127.0.0.1"])),
        trusted_ca: ca,
        ..Settings::default()
    };
    let careless = Settings {
        skip_server_check: true,
        pair: Some(over.sign("client", &[])),
        ..Settings::default()
    };
    let (refused, _) = meet(&server(over.ca()), &careless, "127.0.0.1").await;
    assert!(refused.unwrap_err().contains("certificate has expired or is not yet valid"));
    let careful = Settings { trusted_ca: over.ca(), ..Settings::default() };
    let (_, refused) = meet(&server(None), &careful, "127.0.0.1").await;
    assert!(refused.unwrap_err().contains("certificate has expired or is not yet valid"));
}

#[tokio::test]
async fn tls_error_about_an_expired_certificate_contains_the_date() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let expired_ca = Authority::until(folder.path(), "expired-ca", 2020);
    let valid = |name: &str, from: i32, until: i32| {
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = rcgen::date_time_ymd(from, 2, 3);
        params.not_after = rcgen::date_time_ymd(until, 2, 3);
        ours.finish(name, params)
    };
    let old = valid("old", 2019, 2020);
    let future = valid("future", 3000, 3001);
    for (pair, ca, expected) in [
        (old.clone(), ours.ca(), "is after 2020-02-03T00:00:00Z"),
        (future.clone(), ours.ca(), "is before 3000-02-03T00:00:00Z"),
        // Certificates that are trusted themselves, and an expired CA.
        (old.clone(), Some(old.certificate), "is after 2020-02-03T00:00:00Z"),
        (future.clone(), Some(future.certificate), "is before 3000-02-03T00:00:00Z"),
        (expired_ca.sign("leaf", &["127.0.0.1"]), expired_ca.ca(), "is after 2020-01-01T00:00:00Z"),
    ] {
        let careless =
            Settings { skip_server_check: true, pair: Some(pair.clone()), ..Settings::default() };
        let careful = Settings { trusted_ca: ca, ..Settings::default() };
        let server = Settings { pair: careless.pair.clone(), ..careful.clone() };
        let (by_server, _) = meet(&server, &careless, "127.0.0.1").await;
        let (_, by_client) = meet(&careless, &careful, "127.0.0.1").await;
        for error in [by_server.unwrap_err(), by_client.unwrap_err()] {
            let (begin, end) =
                error.split_once(": current time 2").unwrap_or_else(|| panic!("{error}"));
            assert!(
                begin.ends_with("x509: certificate has expired or is not yet valid"),
                "{error}"
            );
            assert!(end.ends_with(expected), "{error}");
        }
    }
}

/// `openssl x509 -trustout` adds trust settings to a certificate. Bundles in this form also contain distrusted certificates.
#[tokio::test]
async fn tls_ca_file_may_contain_trusted_certificates_of_openssl() {
    let _watchdog = testenv::watchdog();
    use base64::Engine as _;
    const SERVER_AUTH: &[u8] = &[0x06, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];
    const ANY: &[u8] = &[0x06, 4, 0x55, 0x1d, 0x25, 0];
    let folder = tempfile::tempdir().unwrap();
    let (ours, other) =
        (Authority::new(folder.path(), "ours"), Authority::new(folder.path(), "other"));
    let bundle = folder.path().join("bundle.pem");
    let write = |settings: &[u8]| {
        let whole = [ours.issuer.der().as_ref(), settings].concat();
        let text = base64::prelude::BASE64_STANDARD.encode(whole);
        let block = format!(
            "# ours\n-----BEGIN TRUSTED CERTIFICATE-----\n{text}\n-----END TRUSTED CERTIFICATE-----\n"
        );
        fs::write(&bundle, block + &other.issuer.pem()).unwrap();
    };
    let pair = ours.sign("both", &["127.0.0.1"]);
    let trusting =
        Settings { pair: Some(pair), trusted_ca: Some(bundle.clone()), ..Settings::default() };
    let careless = Settings { skip_server_check: true, trusted_ca: None, ..trusting.clone() };
    let alias = der(0x0c, b"a name");
    // Whether servers and clients of `ours` are trusted.
    for (settings, is_server_trusted, is_client_trusted) in [
        (Vec::new(), true, true),
        (der(0x30, &alias), true, true),
        (der(0x30, &[der(0x30, SERVER_AUTH), alias].concat()), true, false),
        (der(0x30, &der(0x30, ANY)), true, true),
        (der(0x30, &der(0xa0, SERVER_AUTH)), false, true),
        (der(0x30, &der(0xa0, ANY)), false, false),
    ] {
        write(&settings);
        let server = Settings { client_cert_auth: false, trusted_ca: None, ..careless.clone() };
        let checks_server = Settings { pair: None, ..trusting.clone() };
        assert_eq!(is_let_in(&server, &checks_server).await, is_server_trusted, "{settings:?}");
        assert_eq!(is_let_in(&trusting, &careless).await, is_client_trusted, "{settings:?}");
    }
    write(b"garbage");
    let refused = Acceptor::new(&trusting, &[]).unwrap_err().to_string();
    assert!(refused.ends_with("a certificate is followed by unknown data"), "{refused}");
}

#[tokio::test]
async fn tls_server_may_use_a_certificate_with_unknown_extensions() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let mut strange = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 99], vec![5, 0]);
    strange.set_criticality(true);
    params.custom_extensions = vec![strange];
    let pair = ours.finish("strange", params);
    let server = Settings { pair: Some(pair.clone()), ..Settings::default() };
    let careful = Settings { trusted_ca: ours.ca(), ..Settings::default() };
    let (_, refused) = meet(&server, &careful, "127.0.0.1").await;
    let refused = refused.unwrap_err();
    assert!(refused.ends_with("x509: unhandled critical extension"), "{refused}");
    let other = ours.sign("other", &[]);
    let mixed = Pair { key: other.key, certificate: pair.certificate };
    let mixed = Settings { pair: Some(mixed), ..Settings::default() };
    assert!(Acceptor::new(&mixed, &[]).unwrap_err().to_string().contains("KeyMismatch"));
}

#[tokio::test]
async fn tls_rejection_contains_details_about_the_client() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let settings = Settings {
        pair: Some(ours.sign("server", &["127.0.0.1", "localhost"])),
        trusted_ca: ours.ca(),
        check_origin: true,
        ..Settings::default()
    };
    let acceptor = Acceptor::new(&settings, &["h2"]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let turned_away = async |caller: &Settings, protocols: &[&str]| {
        let connector = Connector::new(caller, protocols).unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepting = async { acceptor.accept(listener.accept().await.unwrap().0).await };
        let (accepted, _) = tokio::join!(accepting, connector.connect(socket, "localhost"));
        let error = accepted.unwrap_err().into_inner().unwrap();
        *error.downcast::<tls::Refused>().unwrap()
    };
    let caller = |name, hosts: &[&str]| Settings {
        trusted_ca: ours.ca(),
        pair: Some(ours.sign(name, hosts)),
        ..Settings::default()
    };
    let elsewhere = turned_away(&caller("elsewhere", &["10.4.7.121", "x.invalid"]), &[]).await;
    assert_eq!(elsewhere.server_name, "localhost");
    assert_eq!(elsewhere.addresses, ["10.4.7.121".parse::<std::net::IpAddr>().unwrap()]);
    assert_eq!(elsewhere.names, ["x.invalid"]);
    let refused = turned_away(&caller("here", &[]), &["foo"]).await;
    assert_eq!(
        refused.to_string(),
        "tls: client requested unsupported application protocols ([\"foo\"])"
    );
    assert_eq!((refused.server_name.as_str(), refused.names.len()), ("localhost", 0));
    let versions = Versions::parse("", "TLS1.2").unwrap();
    let rsa = Ciphers::parse("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", versions).unwrap();
    let refused =
        turned_away(&Settings { versions, ciphers: rsa, ..caller("rsa", &[]) }, &[]).await;
    let text = refused.to_string();
    let (what, offered) = text.split_once("; client offered: ").unwrap();
    assert_eq!(what, "tls: no cipher suite supported by both client and server");
    assert!(offered.contains("c02f") && !offered.contains("c02b"), "{offered}");
    let only_13 = Settings { versions: Versions::parse("TLS1.3", "").unwrap(), ..settings.clone() };
    let (refused, _) =
        meet(&only_13, &Settings { versions, ..caller("old", &[]) }, "localhost").await;
    let refused = refused.unwrap_err();
    assert!(
        refused.starts_with("tls: client offered only unsupported versions: [303"),
        "{refused}"
    );
}

#[tokio::test]
async fn tls_client_certificate_is_compared_with_the_remote_address() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = Settings {
        pair: Some(ours.sign("server", &["127.0.0.1"])),
        trusted_ca: ours.ca(),
        check_origin: true,
        ..Settings::default()
    };
    for (name, hosts, passes) in [
        ("nameless", &[][..], true),
        ("here", &["127.0.0.1"], true),
        ("elsewhere", &["10.4.7.121"], false),
    ] {
        let client = Settings {
            trusted_ca: ours.ca(),
            pair: Some(ours.sign(name, hosts)),
            ..Settings::default()
        };
        assert_eq!(is_let_in(&server, &client).await, passes, "{name}");
    }
}

#[tokio::test]
async fn ghsa_5x4g_q5rc_36jp_handshake_needs_a_common_version_and_cipher_suite() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let pair = Some(ours.sign("server", &["127.0.0.1"]));
    let of = |min, max, ciphers| {
        let versions = Versions::parse(min, max).unwrap();
        Settings {
            pair: pair.clone(),
            trusted_ca: None,
            versions,
            ciphers: match ciphers {
                "" => Ciphers::default(),
                names => Ciphers::parse(names, versions).unwrap(),
            },
            skip_server_check: true,
            ..Settings::default()
        }
    };
    let gcm = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let chacha = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    assert!(is_let_in(&of("", "TLS1.2", gcm), &of("", "", "")).await);
    assert!(!is_let_in(&of("", "TLS1.2", gcm), &of("", "TLS1.2", chacha)).await);
    assert!(!is_let_in(&of("TLS1.3", "", ""), &of("", "TLS1.2", "")).await);
}

#[tokio::test(start_paused = true)]
async fn cve_2026_73500_handshake_fails_without_data_or_with_plain_text() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let settings =
        Settings { pair: Some(ours.sign("server", &["127.0.0.1"])), ..Settings::default() };
    let acceptor = Acceptor::new(&settings, &[]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    let error = acceptor.accept(socket).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    drop(client);

    client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    let error = acceptor.accept(socket).await.unwrap_err();
    assert_eq!(error.to_string(), "tls: first record does not look like a TLS handshake");
}

#[test]
fn tls_error_names_the_invalid_file() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let (one, two) = (ours.sign("one", &[]), ours.sign("two", &[]));
    let text = |settings: &Settings| Acceptor::new(settings, &[]).unwrap_err().to_string();
    let with = |certificate: &Path, key: &Path| Settings {
        pair: Some(Pair { certificate: certificate.into(), key: key.into() }),
        ..Settings::default()
    };
    let absent = folder.path().join("absent.pem");
    assert_eq!(
        text(&with(&absent, &one.key)),
        format!("open {}: no such file or directory", absent.display())
    );
    assert!(text(&with(&one.certificate, &two.key)).contains("one.pem"));
    assert!(
        text(&with(&one.key, &one.key)).contains("one-key.pem: it contains no PEM certificate")
    );
    // Both forms of encrypted keys that openssl writes.
    let encrypted = folder.path().join("encrypted.pem");
    for key in [
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
        "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n\
         -----END EC PRIVATE KEY-----\n",
    ] {
        fs::write(&encrypted, key).unwrap();
        let error = text(&with(&one.certificate, &encrypted));
        assert!(error.contains("encrypted.pem: the private key is encrypted"), "{error}");
        assert!(error.ends_with("openssl pkey -in FILE -out NEW_FILE"), "{error}");
    }
    let garbage = folder.path().join("garbage.pem");
    fs::write(&garbage, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
    let settings = Settings { trusted_ca: Some(garbage), ..with(&one.certificate, &one.key) };
    assert!(text(&settings).contains("garbage.pem"));
    assert_eq!(
        Pair::of("a", "").unwrap_err().to_string(),
        "KeyFile and CertFile must both be present[key: , cert: a]"
    );
}

#[tokio::test]
async fn tls_rules_apply_to_dialled_peers_but_not_to_other_servers() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    // The first certificate has the serial number 0x1f.
    let [unwanted, member] =
        ["unwanted", "member"].map(|name| ours.sign(name, &["127.0.0.1", name]));
    let crl = folder.path().join("crl");
    fs::write(&crl, ours.revoke(&[0x1f], false)).unwrap();
    let connects = async |connector: &Connector, pair: &Pair| {
        let server = Settings { pair: Some(pair.clone()), ..Settings::default() };
        let acceptor = Acceptor::new(&server, &[]).unwrap();
        let (near, far) = tokio::net::UnixStream::pair().unwrap();
        tokio::join!(connector.connect(near, "127.0.0.1"), acceptor.accept(far)).0.is_ok()
    };
    let own = Settings { pair: Some(member.clone()), trusted_ca: ours.ca(), ..Settings::default() };
    let names = vec!["member".to_owned()];
    let named = Settings { names: Names::Common(names.clone()), ..own.clone() };
    // Only the client certificate has an allowed name.
    let split =
        Settings { pair: Some(unwanted.clone()), client_pair: own.pair.clone(), ..named.clone() };
    for (settings, skips_names) in [
        (Settings { client_pair: Some(unwanted.clone()), ..named.clone() }, false),
        (named, false),
        (Settings { names: Names::Hosts(names), ..own.clone() }, false),
        (Settings { revoked: Some(crl.clone()), ..own.clone() }, false),
        (Settings { revoked: Some(crl), ..split }, true),
    ] {
        let for_peers = Connector::for_peers(&settings).unwrap();
        assert_eq!(for_peers.skips_names(), skips_names, "{settings:?}");
        assert!(connects(&for_peers, &member).await, "{settings:?}");
        assert!(!connects(&for_peers, &unwanted).await, "{settings:?}");
        assert!(
            connects(&Connector::new(&settings, &[]).unwrap(), &unwanted).await,
            "{settings:?}"
        );
    }
    let pinned = Settings { server_name: Some("member".to_owned()), ..own };
    let pinned = Connector::new(&pinned, &[]).unwrap();
    assert!(connects(&pinned, &member).await && !connects(&pinned, &unwanted).await);
}

#[tokio::test]
async fn tls_name_of_an_ipv6_address_has_no_zone() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = Settings { pair: Some(ours.sign("server", &["fe80::1"])), ..Settings::default() };
    let client = Settings { trusted_ca: ours.ca(), ..Settings::default() };
    assert_eq!(meet(&server, &client, "fe80::1%25eth0").await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn tls_crl_of_another_ca_does_not_revoke_a_dialled_peer() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let [servers, clients] = ["servers", "clients"].map(|name| Authority::new(folder.path(), name));
    let server = Settings { pair: Some(servers.sign("peer", &["peer"])), ..Settings::default() };
    let acceptor = Acceptor::new(&server, &[]).unwrap();
    let crl = folder.path().join("crl");
    let own =
        Settings { trusted_ca: servers.ca(), revoked: Some(crl.clone()), ..Settings::default() };
    let connector = Connector::for_peers(&own).unwrap();
    for (issuer, connects) in [(&clients, true), (&servers, false)] {
        // The first certificate of each CA has the serial number 0x1f.
        fs::write(&crl, issuer.revoke(&[0x1f], false)).unwrap();
        let (near, far) = tokio::net::UnixStream::pair().unwrap();
        let (dialled, _) = tokio::join!(connector.connect(near, "peer"), acceptor.accept(far));
        assert_eq!(dialled.is_ok(), connects);
    }
}

#[test]
fn tls_only_a_generated_certificate_is_renewed_and_keeps_its_key_and_hosts() {
    for (organization, is_renewed) in [("etcd", true), ("company", false)] {
        let folder = tempfile::tempdir().unwrap();
        let pair = tls::generate(folder.path(), &["a".to_owned()], 1).unwrap().pair;
        let key = KeyPair::from_pem(&fs::read_to_string(&pair.key).unwrap()).unwrap();
        let mut params = CertificateParams::new(["b".to_owned()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, organization);
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        fs::write(&pair.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
        let acceptor =
            Acceptor::new(&Settings { pair: Some(pair.clone()), ..Settings::default() }, &[])
                .unwrap();
        let status = acceptor.files().remove(0);
        assert_eq!(
            (status.in_use[0].validity.not_after > 1_600_000_000, status.error),
            (is_renewed, None)
        );
        assert_eq!(tls::Certificate::read_all(&pair.certificate).unwrap()[0].hosts(), ["b"]);
    }
}

#[test]
fn tls_generated_certificate_comes_back_after_a_wrong_clock_has_renewed_it() {
    let folder = tempfile::tempdir().unwrap();
    let pair = tls::generate(folder.path(), &["a".to_owned()], 1).unwrap().pair;
    let original = fs::read(&pair.certificate).unwrap();
    fs::write(folder.path().join("cert-previous.pem"), &original).unwrap();
    let key = KeyPair::from_pem(&fs::read_to_string(&pair.key).unwrap()).unwrap();
    let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.not_before = rcgen::date_time_ymd(3000, 1, 1);
    fs::write(&pair.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
    let acceptor =
        Acceptor::new(&Settings { pair: Some(pair.clone()), ..Settings::default() }, &[]).unwrap();
    assert_eq!(acceptor.files()[0].error, None);
    assert_eq!(fs::read(&pair.certificate).unwrap(), original);
}

#[test]
fn tls_client_ca_opens_the_peer_port_unless_it_is_separate_or_names_are_restricted() {
    let folder = tempfile::tempdir().unwrap();
    let [ours, other] = ["ours", "other"].map(|name| Authority::new(folder.path(), name));
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let below = Some(ours.finish("below", params).certificate);
    let named = Names::Common(vec!["member".to_owned()]);
    for (trusted_ca, names, opens) in [
        (ours.ca(), Names::Any, true),
        (below, Names::Any, true),
        (other.ca(), Names::Any, false),
        (ours.ca(), named, false),
    ] {
        let peers = Settings { trusted_ca: ours.ca(), names, ..Settings::default() };
        assert_eq!(
            tls::shared_ca(&Settings { trusted_ca, ..Settings::default() }, &peers)
                .unwrap()
                .is_some(),
            opens
        );
    }
}

/// Names that Go sends, and that are no DNS names for rustls.
const UNUSUAL_NAMES: [&str; 4] = ["etcd-192.168.0.11", "host:2379", "127.0.0.1:2379", "etcd-.a"];

/// Connects `openssl s_client`, because rustls cannot send such names. Returns the common name that the server has verified.
async fn meet_openssl(
    acceptor: &Acceptor,
    client: Option<&Pair>,
    options: &str,
) -> io::Result<Option<String>> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut openssl = tokio::process::Command::new("openssl");
    openssl.args(["s_client", "-quiet", "-connect", &listener.local_addr().unwrap().to_string()]);
    openssl.args(options.split(' ')).stdin(std::process::Stdio::null());
    if let Some(pair) = client {
        openssl.arg("-cert").arg(&pair.certificate).arg("-key").arg(&pair.key);
    }
    let accepting = async {
        let mut stream = acceptor.accept(listener.accept().await?.0).await?;
        stream.write_all(b"pong").await?;
        stream.shutdown().await?;
        Ok(stream.common_name())
    };
    let (accepted, output): (io::Result<_>, _) = tokio::join!(accepting, openssl.output());
    assert_eq!(output.unwrap().stdout == b"pong", accepted.is_ok(), "{options}");
    accepted
}

#[tokio::test]
async fn tls_listener_accepts_any_server_name_and_still_verifies_the_client() {
    let _watchdog = testenv::watchdog();
    if let Err(error) = tokio::process::Command::new("openssl").arg("version").output().await {
        return testenv::skip("openssl", &error.to_string());
    }
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let alice = ours.sign("alice", &[]);
    let stranger = Authority::new(folder.path(), "other").sign("alice", &[]);
    let server = Settings {
        pair: Some(ours.sign("server", &["localhost"])),
        trusted_ca: ours.ca(),
        ..Settings::default()
    };
    let acceptor = Acceptor::new(&server, &[]).unwrap();
    // The server lacks X448, so it asks for a second ClientHello.
    for handshake in ["-tls1_2", "-tls1_3", "-tls1_3 -groups X448:X25519"] {
        for name in UNUSUAL_NAMES {
            let options = format!("{handshake} -servername {name}");
            let user = meet_openssl(&acceptor, Some(&alice), &options).await.expect(&options);
            assert_eq!(user.as_deref(), Some("alice"));
        }
        for client in [None, Some(&stranger)] {
            let options = format!("{handshake} -servername etcd.1");
            let error = meet_openssl(&acceptor, client, &options).await.unwrap_err();
            assert_eq!(error.downcast::<tls::Refused>().unwrap().server_name, "etcd.1");
        }
    }
}

#[tokio::test]
async fn tls_dialled_host_can_have_any_name_of_its_certificate() {
    let _watchdog = testenv::watchdog();
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server =
        Settings { pair: Some(ours.sign("server", &UNUSUAL_NAMES)), ..Settings::default() };
    let client = Settings { trusted_ca: ours.ca(), ..Settings::default() };
    for name in UNUSUAL_NAMES {
        assert_eq!(meet(&server, &client, name).await, (Ok(()), Ok(())), "{name}");
    }
    let (_, refused) = meet(&server, &client, "etcd-192.168.0.12").await;
    assert!(refused.unwrap_err().ends_with("not etcd-192.168.0.12"));
}

#[test]
fn tls_expired_certificate_does_not_replace_a_valid_one() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server =
        Settings { pair: Some(ours.sign("server", &["localhost"])), ..Settings::default() };
    let acceptor = Acceptor::new(&server, &[]).unwrap();
    let before = acceptor.files().remove(0);
    let mut expired =
        pki::params("a longer name, so that the size of the file changes", &["localhost"]);
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    ours.finish("server", expired);
    let after = acceptor.files().remove(0);
    assert_eq!(after.in_use, before.in_use);
    assert!(after.error.unwrap().ends_with("the certificate has expired"));
}
