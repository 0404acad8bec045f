//! Starts beside a running member of a release before 0.5.0. The suite `rolling` tests the refusal
//! of a link with a real one.

use std::time::Duration;

use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::MachineId;

use super::cluster::Cluster;
use crate::peer::format::encode;
use crate::peer::frame::{Frame, Info};
use crate::peer::{Claim, Transport};
use crate::replica::{Bootstrap, Mode};

/// Makes member 0 answer every request with `info`.
fn answer_with(cluster: &mut Cluster, info: Info) {
    let address = cluster.world.address(MachineId(0), 2380);
    cluster.world.start(MachineId(0), move |io| {
        let listener = io.listen(&address, &ListenOptions::default()).expect("a free port");
        io.spawn("accept", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = Transport::read(&stream, Vec::new()).await;
                let _ = Transport::write(&stream, encode(&Frame::Info(info.clone()))).await;
            }
        });
    });
}

/// Releases up to 0.3.0 answer a query without `run`. Such a member must not pass for a stopped
/// one, or a second cluster would be founded or forced beside it.
#[test]
fn no_member_is_founded_added_or_forced_beside_an_outdated_one() {
    let mut cluster = Cluster::new(Mode::Safe);
    let info = Info {
        identity: cluster.replica(0).identity,
        run: None,
        is_intact: true,
        entry_bytes_max: 1 << 20,
        members: cluster.replica(0).members().clone(),
        claim: Claim::default(),
        has_met_etcd: None,
        in_doubt: None,
        is_proxied: false,
        is_outdated: true,
    };
    let expected = format!("member {} runs a release before 0.5.0", info.identity.member_id);
    (0..3).for_each(|member| cluster.kill(member));
    answer_with(&mut cluster, info);

    let [mut forced, mut founder] = [(); 2].map(|()| cluster.configs[1].clone());
    forced.cluster.force_new_cluster = true;
    founder.directory = "/empty".into();
    cluster.world.make_dir(MachineId(1), &founder.directory);
    let mut joiner = founder.clone();
    let Bootstrap::New(initial) = founder.cluster.bootstrap.clone() else { panic!("a founder") };
    joiner.cluster.bootstrap = Bootstrap::Existing(initial);
    for config in [forced, founder, joiner] {
        cluster.configs[1] = config;
        cluster.start(1);
        cluster.world.run_for(Duration::from_secs(10));
        let failure = cluster.failures.borrow_mut()[1].take().expect("the start is refused");
        assert!(failure.contains(&expected), "{failure}");
        cluster.kill(1);
    }
}
