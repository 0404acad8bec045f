//! Tests that the shell suites' library (`tests/suites/lib.sh`) fails the suite on every failed
//! check, even in a subshell.

use std::process::Command;

use crate::source::root;

#[test]
fn a_failure_in_a_subshell_fails_the_suite() {
    for (check, code) in [
        (r#"[ -z "$(must true)" ]"#, 0),
        (r#"[ -z "$(must false)" ]"#, 1),
        (r#"[ -z "$(wait_for 0 'an answer' false)" ]"#, 1),
        ("! must false | grep word", 1),
        ("cmp /dev/null <(fail 'no answer')", 1),
        ("(fail early) || skip later", 1),
        ("(MAY_FAIL=1 fail once) || true", 0),
        ("skip 'no tool'", 77),
    ] {
        let script = format!("set -euo pipefail; source tests/suites/lib.sh; {check}");
        let output = Command::new("bash").args(["-c", &script]).current_dir(root()).output();
        assert_eq!(output.expect("a shell").status.code(), Some(code), "{check}");
    }
}
