//! Tests that the advice follows the probe, and says where it does not fit.

use super::*;
use crate::probe::model::Cgroup;
use crate::probe::model::tests::sample;
use crate::profile::BUILT_IN;

fn config(name: &str, probe: &Probe) -> String {
    let member = Member { name: "one".into(), data_dir: None, port: 2379 };
    config::render(&advise(probe, &Profile::load(name).unwrap(), &member).unwrap())
}

fn value(config: &str, key: &str) -> Option<String> {
    config.lines().find_map(|line| Some(line.strip_prefix(key)?.strip_prefix(": ")?.to_owned()))
}

#[test]
fn the_quota_follows_the_scarcest_resource() {
    let quota = |probe: &Probe| value(&config("nvme", probe), "quota-backend-bytes").unwrap();
    let mut probe = sample(Storage::Ssd, 100);
    // Half of 32 GiB, less a budget of 1 GiB and 32 MiB, divided by 1.25.
    assert_eq!(quota(&probe), "12256MiB");
    let memory_bytes_max = Some(1 << 30);
    probe.machine.cgroup = Some(Cgroup { version: 2, memory_bytes_max, cpu_quota_cores: None });
    assert_eq!(quota(&probe), "736MiB");
    probe.disk.free_bytes = Some(1 << 30);
    assert_eq!(quota(&probe), "144MiB");
    probe.disk.free_bytes = Some(0);
    assert!(config("nvme", &probe).contains("WARNING: The free disk space is enough for"));
}

#[test]
fn timeouts_follow_the_disk() {
    let [fast, slow] =
        [500, 100_000].map(|us| config("cloud-volume", &sample(Storage::Virtual, us)));
    assert_eq!(value(&fast, "election-timeout").unwrap(), "2000");
    assert_eq!(value(&slow, "election-timeout").unwrap(), "4000");
    assert_eq!(value(&slow, "heartbeat-interval").unwrap(), "400");
    assert!(slow.contains("--etcd-healthcheck-timeout=8s") && !fast.contains("healthcheck"));
    let card = config("sd-card", &sample(Storage::SdCard, 40_000));
    assert_eq!(value(&card, "flush-interval").unwrap(), "8000ms");
    assert!(card.contains("writes of the last 8000ms"), "{card}");
}

#[test]
fn only_a_steady_machine_is_offered_the_short_election_timeout() {
    let offers = |profile, probe: &Probe| {
        config(profile, probe).replace("\n#", "").contains("allows election-timeout 200")
    };
    let mut fast = sample(Storage::Ssd, 100);
    assert!(offers("nvme", &fast));
    assert!(!offers("cloud-volume", &fast) && !offers("nvme", &sample(Storage::Ssd, 9000)));
    let cpu_quota_cores = Some(2.0);
    fast.machine.cgroup = Some(Cgroup { version: 2, memory_bytes_max: None, cpu_quota_cores });
    assert!(!offers("nvme", &fast));
}

#[test]
fn one_core_does_not_spin() {
    let mut probe = sample(Storage::Ssd, 100);
    assert_eq!(value(&config("latency-lab", &probe), "spin-us").unwrap(), "100");
    probe.machine.cores = 1;
    let alone = config("latency-lab", &probe);
    assert_eq!(value(&alone, "spin-us"), None);
    assert!(alone.contains("WARNING: The profile latency-lab expects at least 2 cores"));
}

#[test]
fn a_profile_that_contradicts_the_probe_gets_a_warning() {
    assert!(!config("nvme", &sample(Storage::Ssd, 100)).contains("WARNING"));
    assert!(config("nvme", &sample(Storage::Ssd, 9000)).contains("but the probe found 18.0 ms"));
    assert!(config("sd-card", &sample(Storage::Ssd, 100)).contains("WARNING"));
    assert!(config("nvme", &sample(Storage::Memory, 2)).contains("LOST: Everything at a reboot"));
}

#[test]
fn an_existing_store_is_not_handed_to_memory_mode() {
    let mut probe = sample(Storage::Ssd, 100);
    probe.disk.holds_store = true;
    let kept = config("nvme", &probe);
    assert_eq!(value(&kept, "data-dir").unwrap(), "/srv");
    assert!(kept.contains("WARNING: The directory holds a store."));
    let member = Member { name: "one".into(), data_dir: None, port: 2379 };
    let refusal = advise(&probe, &Profile::load("ci-memory").unwrap(), &member).err().unwrap();
    assert!(refusal.contains("give another --data-dir"));
}

#[test]
fn the_chosen_profile_is_always_safe() {
    use Storage::*;
    for storage in [Ssd, Virtual, Rotational, SdCard, Network, Overlay, Memory, Unknown] {
        for us in [10, 500_000] {
            assert_eq!(choose(&sample(storage, us)).unwrap().0.fsync(), "safe");
        }
    }
    assert_eq!(choose(&sample(Ssd, 100)).unwrap().0.name, "nvme");
    assert_eq!(choose(&sample(Ssd, 5000)).unwrap().0.name, "cloud-volume");
}

#[test]
fn extreme_machines_get_advice_from_every_profile() {
    for size in [1, u64::MAX] {
        let mut probe = sample(Storage::Ssd, 900_000_000);
        (probe.machine.memory_bytes, probe.machine.cores) = (size, size);
        probe.disk.free_bytes = Some(size);
        for (name, _) in BUILT_IN {
            assert!(value(&config(name, &probe), "quota-backend-bytes").is_some());
        }
    }
}

#[test]
fn a_large_node_gets_few_shards_and_a_small_container_one() {
    let mut probe = sample(Storage::Ssd, 100);
    probe.machine.cores = 64;
    assert_eq!(value(&config("nvme", &probe), "shards").unwrap(), "7");
    let memory_bytes_max = Some(256 << 20);
    probe.machine.cgroup = Some(Cgroup { version: 2, memory_bytes_max, cpu_quota_cores: None });
    assert_eq!(value(&config("nvme", &probe), "shards").unwrap(), "1");
}
