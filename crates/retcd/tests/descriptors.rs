//! Members share the limit of open files with their program. This is the only test in its binary, because it lowers that limit.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use retcd::{Member, start_cluster};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[tokio::test]
async fn members_keep_descriptors_from_their_clients_under_a_low_limit() {
    for (limit, unreserved, names) in [(64, 48, &["a"][..]), (256, 128, &["a", "b", "c"])] {
        let lowered = Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) };
        setrlimit(Resource::Nofile, lowered).unwrap();
        let builder = |name: &&str| {
            Member::builder().name(*name).configure(|config| config.snapshot_count = Some(5))
        };
        let members = start_cluster(names.iter().map(builder)).await.unwrap();
        members[0].ready().await.unwrap();
        let client = members[0].client().await.unwrap().with_timeout(Some(Duration::from_secs(60)));
        client.put("key", "value").await.unwrap();

        // The program takes all descriptors that are not reserved.
        let files = std::iter::repeat_with(|| File::open("/dev/null").unwrap());
        let is_unreserved = |file: &File| u64::try_from(file.as_raw_fd()).unwrap() < unreserved;
        let files: Vec<_> = files.take_while(is_unreserved).collect();
        assert!(files.len() >= 5, "only {} descriptors are left for clients", files.len());
        let address = members[0].client_url().replace("http://", "");
        // A descriptor that a member closes is free for a client again.
        let mut admitted = Vec::new();
        loop {
            let mut late = TcpStream::connect(&address).unwrap();
            // Both fail if the member has closed the connection already.
            let sent = late.write_all(b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n");
            if sent.and_then(|()| late.read_exact(&mut [0])).is_err() {
                break;
            }
            admitted.push(late);
            assert!(admitted.len() < 10, "no client is refused");
        }
        for _ in 0..30 {
            client.put("key", "value").await.unwrap();
        }
        assert_eq!(getrlimit(Resource::Nofile), lowered);
        for member in members {
            member.shutdown().await.unwrap();
        }
    }
}
