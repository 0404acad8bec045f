//! What a command line of `compare` means. `sh` stands in for the programs, which are not started.

use clap::Parser;

use super::Arguments;
use super::plan::{Configuration, Plan};
use crate::server::product::Product;

const ALL: &str = "--ringbolt sh --etcd sh --kine sh";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    arguments: Arguments,
}

fn try_parse(line: &str) -> Result<Arguments, clap::Error> {
    let words = std::iter::once("compare").chain(line.split_whitespace());
    Line::try_parse_from(words).map(|line| line.arguments)
}

fn parse(line: &str) -> Arguments {
    try_parse(line).expect("a valid line")
}

fn plan(line: &str) -> Plan {
    Plan::new(&parse(line).options).expect("a plan")
}

/// Returns "server / baseline" for each server.
fn pairs(line: &str) -> Vec<String> {
    let plan = plan(line);
    let pair = |it: &Configuration| {
        let baseline = plan.baseline(*it).map_or("none".to_owned(), Configuration::label);
        format!("{} / {baseline}", it.label())
    };
    plan.configurations.iter().map(pair).collect()
}

#[test]
fn an_earlier_ringbolt_is_compared_with_etcd_or_is_the_baseline() {
    let [etcd, earlier, ours] =
        ["etcd", "earlier Ringbolt", "Ringbolt"].map(|it| format!("{it}, 1 member, safe"));
    assert_eq!(
        pairs("--ringbolt sh --earlier sh --etcd sh put"),
        [format!("{etcd} / none"), format!("{earlier} / {etcd}"), format!("{ours} / {etcd}")]
    );
    assert_eq!(
        pairs("--ringbolt sh --earlier sh --servers ringbolt put"),
        [format!("{earlier} / none"), format!("{ours} / {earlier}")]
    );
}

#[test]
fn a_gate_judges_ringbolt_against_the_earlier_one_and_no_other_server() {
    let [etcd, earlier, ours] =
        ["etcd", "earlier Ringbolt", "Ringbolt"].map(|it| format!("{it}, 1 member, safe"));
    let judged = [format!("{earlier} / none"), format!("{ours} / {earlier}")];
    assert_eq!(pairs("--strict --ringbolt sh --earlier sh"), judged);
    let with_etcd = pairs("--max-p99 5ms --ringbolt sh --earlier sh --etcd sh");
    assert_eq!(with_etcd, [&[format!("{etcd} / none")], &judged[..]].concat());
    let lines = ["", "--strict", "--threshold 5", "--min-rate 9 --rounds 2 --rounds 4"];
    assert_eq!(lines.map(|line| parse(line).rounds()), [3, 60, 60, 4]);
}

#[test]
fn a_gate_compares_only_different_servers_of_the_same_configuration() {
    let gate = |rest: &str| format!("--strict {ALL} {rest}");
    let unjudged = |rest| plan(&gate(rest)).without_baseline().map(Configuration::label);
    for several in ["--fsync safe,memory", "--transport tcp,unix", "--members 1,3"] {
        let pairs = pairs(&gate(&format!("--servers ringbolt {several}")));
        assert!(pairs.len() == 2 && pairs.iter().all(|it| it.ends_with("/ none")), "{pairs:?}");
    }
    let kine = pairs(&gate("--servers ringbolt,kine"));
    assert_eq!(kine[0], "Ringbolt, 1 member, safe / kine, 1 member, safe");
    assert_eq!(unjudged("--fsync safe,memory").as_deref(), Some("Ringbolt, 1 member, memory"));
    assert!(unjudged("--servers etcd --members 1,3").is_some());
    assert_eq!(["--members 1,3", "--earlier sh --fsync safe,memory"].map(unjudged), [None, None]);
}

#[test]
fn a_limit_needs_a_unit_and_must_be_within_reach() {
    for (line, advice) in [
        ("--max-p99 5", "give a unit"),
        ("--max-p50 0.5", "give a unit"),
        ("--min-rate 5000", "only 2000 requests a second; append"),
        ("--min-rate 5000", ": put --rate 6250 --duration 500ms"),
        ("--min-rate 100 range k --rate 100", "raise --rate to 125"),
    ] {
        let message = try_parse(line).err().expect("refused").to_string();
        assert!(message.contains(advice), "{line}: {message}");
    }
    for workload in ["put --rate 6250", "put", "put --rate 9 --sweep", "watch --rate 9"] {
        assert!(try_parse(&format!("--min-rate 5000 {workload}")).is_ok(), "{workload}");
    }
}

#[test]
fn each_transport_has_its_own_baseline_unless_there_is_one_product() {
    let short = |line| pairs(line).join("; ").replace(" 1 member, safe,", "");
    assert_eq!(
        short("--ringbolt sh --etcd sh --transport tcp,unix"),
        "etcd, TCP / none; Ringbolt, TCP / etcd, TCP; etcd, Unix socket / none; Ringbolt, Unix \
         socket / etcd, Unix socket"
    );
    assert_eq!(
        short("--ringbolt sh --servers ringbolt --transport tcp,tls,tcp"),
        "Ringbolt, TCP / none; Ringbolt, mutual TLS / Ringbolt, TCP"
    );
    assert!(try_parse("--unix --transport tcp").is_err());
}

#[test]
fn a_name_claims_a_product_only_by_a_whole_word() {
    let names = ["etcd3.7", "New-Ringbolt", "ringbolt-as-etcd", "skinet", "old"];
    let claims = [Some(Product::Etcd), Some(Product::Ringbolt), None, None, None];
    assert_eq!(names.map(Product::named_in), claims);
}

#[test]
fn a_typed_workload_or_number_of_rounds_is_not_cut_short() {
    let lines = ["--etcd x", "--etcd x --rounds 3", "--etcd x put"];
    assert_eq!(lines.map(|line| parse(line).is_default()), [true, false, false]);
}

#[test]
fn combinations_that_do_not_exist_are_left_out_and_named_once() {
    let line = format!("{ALL} --members 1,3,1 --fsync safe,memory");
    let expected = [
        "etcd, 1 member, safe / none",
        "kine, 1 member, safe / etcd, 1 member, safe",
        "Ringbolt, 1 member, safe / etcd, 1 member, safe",
        "Ringbolt, 1 member, memory / etcd, 1 member, safe",
        "etcd, 3 members, safe / none",
        "Ringbolt, 3 members, safe / etcd, 3 members, safe",
        "Ringbolt, 3 members, memory / etcd, 3 members, safe",
    ];
    assert_eq!(pairs(&line), expected);
    assert_eq!(plan(&line).warnings.iter().filter(|it| it.contains("left out")).count(), 3);
    assert!(Plan::new(&parse("--kine sh --servers kine --members 3").options).is_err());
}

#[test]
fn the_baseline_is_the_closest_etcd_or_else_the_first_server() {
    let last = |rest: &str| pairs(&format!("{ALL} {rest}")).pop().expect("a server");
    let all_modes = "--fsync safe,unsafe-no-fsync,memory";
    assert!(last(all_modes).ends_with("memory / etcd, 1 member, unsafe-no-fsync"));
    let alone = last(&format!("--servers ringbolt {all_modes}"));
    assert!(alone.ends_with("memory / Ringbolt, 1 member, safe"));
    assert!(last("--servers etcd --members 1,3").ends_with("safe / etcd, 1 member, safe"));
    let without_etcd = last("--servers kine,ringbolt --fsync safe,unsafe-no-fsync");
    assert!(without_etcd.ends_with("/ kine, 1 member, unsafe-no-fsync"));
}

#[test]
fn a_flag_without_effect_gets_one_warning() {
    let unused = |line: &str| -> Vec<String> {
        let warnings = parse(line).without_effect(&[Product::Etcd, Product::Ringbolt]);
        warnings.iter().filter_map(|it| Some(it.split_once(' ')?.0.to_owned())).collect()
    };
    assert_eq!(unused("--etcd x --kine-flag=-x --kine-flag=-y --tls put"), ["--kine-flag"]);
    assert!(unused("--etcd x --member-directory . --unix").is_empty());
}

#[test]
fn extra_flags_cannot_move_the_data_and_show_no_password() {
    let refused = try_parse("--kine-flag --endpoint=postgres://u:hunter2@db").err();
    let message = refused.expect("refused").to_string();
    assert!(message.contains("cannot set --endpoint") && !message.contains("hunter2"));
    assert!(try_parse("--etcd-flag=-data-dir=/var/lib/etcd").is_err());
    let plan = plan(&format!("{ALL} --etcd-flag --discovery-password=hunter2 --etcd-flag=--a=1"));
    let shown = "etcd has extra flags: --discovery-password=*** --a=1".to_owned();
    assert!(plan.warnings.contains(&shown));
}

#[test]
fn a_peer_delay_needs_peers_and_is_reported() {
    assert!(try_parse("--peer-delay 2ms").is_err());
    assert!(try_parse("--peer-delay 2ms --members 1,3").is_err());
    let line = "--ringbolt sh --etcd sh --peer-delay 2ms --members 3";
    assert!(plan(line).warnings.iter().any(|it| it.contains("adds 2ms")));
}

#[test]
fn each_member_needs_a_directory_that_exists() {
    let refusal = |line| try_parse(line).err().expect("refused").to_string();
    assert!(refusal("--member-directory missing/mount put").contains("mount or create it"));
    assert!(refusal("--members 1,3 --member-directory . put").contains("3 needed, 1 given"));
}

#[test]
fn beside_running_servers_only_the_named_programs_are_started() {
    let two = "--server a=x:1,y:1 --server b=unix:///a=b";
    let named = parse(two).options.running;
    assert_eq!((&*named[1].name, &named[1].endpoints), ("b", &vec!["unix:///a=b".to_owned()]));
    assert_eq!(named[0].endpoints, ["x:1", "y:1"]);
    assert!(plan(two).configurations.is_empty());
    let mixed = format!("{two} --etcd sh --members 3");
    assert_eq!(plan(&mixed).products(), [Product::Etcd]);
}

#[test]
fn what_cannot_apply_to_a_running_server_is_refused() {
    for (line, cause) in [
        ("--server etcd", "--servers chooses"),
        ("--server a=,", "give a name and the endpoints"),
        ("--server a,b=x:1", "without commas"),
        ("--server a=x:1 --server a=y:1", "two servers are called a"),
        ("--server a=x:1 --fsync memory", "cannot change a running one"),
        ("put --endpoints x:1", "--server NAME=ENDPOINTS"),
    ] {
        let message = try_parse(line).err().expect("refused").to_string();
        assert!(message.contains(cause), "{line}: {message}");
    }
    assert!(parse("put --user a:b").without_effect(&[Product::Etcd])[0].contains("--server"));
}
