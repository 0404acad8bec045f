//! The rules TC1 to TC5 of `chain`, stated a second time. The model works on descriptions, tries
//! every path, and follows each policy on its own, so it shares no code or method with `chain`.

use std::collections::BTreeSet;

use ringbolt_connect::tls::chain::Role;

use super::description::{
    ANY_POLICY, CA, Description, Kind, Name, SENT, TRUSTED, VERSION_1, Validity,
};

/// The minimum of two verdicts means "and", and the maximum means "or".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Invalid,
    /// The model cannot decide, because validity depends on a name with unusual syntax, or on a
    /// mapping of anyPolicy.
    Unknown,
    Valid,
}

/// Certificates from the leaf upwards.
type Path<'a> = [&'a Description<'a>];

/// Returns the verdict on the first of `all`, and how many signatures a search checks at most.
pub fn judge(all: &[Description<'_>], role: Role) -> (Verdict, usize) {
    let (mut verdict, mut signatures) = (Verdict::Invalid, 0);
    if all[0].has(TRUSTED) {
        return (is(is_usable(&all[0], role)).min(has_plain_subtrees(&all[0])), 0);
    }
    let mut unfinished = vec![vec![&all[0]]];
    while let Some(path) = unfinished.pop() {
        let child = path[path.len() - 1];
        for issuer in all.iter().filter(|it| it.subject == child.issuer) {
            let is_new = issuer.has(SENT) && path.iter().all(|it| it.serial != issuer.serial);
            signatures += usize::from(issuer.has(TRUSTED)) + usize::from(is_new);
            if issuer.key != child.signer {
                continue;
            }
            let longer = [&path[..], &[issuer]].concat();
            if issuer.has(TRUSTED) {
                verdict = verdict.max(judge_path(&longer, role));
            }
            if is_new {
                unfinished.push(longer);
            }
        }
    }
    (verdict, signatures)
}

/// Whether an alternative name is so unusual that the certificate may not parse.
pub fn has_odd_names(certificate: &Description<'_>) -> bool {
    certificate.names.iter().any(|name| plain_name(name).is_none())
}

fn is(condition: bool) -> Verdict {
    if condition { Verdict::Valid } else { Verdict::Invalid }
}

fn judge_path(path: &Path<'_>, role: Role) -> Verdict {
    let mut verdict = judge_policies(&path[..path.len() - 1]);
    for (index, it) in path.iter().enumerate() {
        verdict = verdict.min(is(is_usable(it, role))).min(has_plain_subtrees(it));
        if index > 0 {
            let is_ca = it.has(CA) || (it.has(VERSION_1) && index == path.len() - 1);
            let has_room = it.path_length.is_none_or(|max| index - 1 <= usize::from(max));
            verdict = verdict.min(is(is_ca && has_room && it.may_sign != Some(false)));
        }
        if !it.permitted.is_empty() || !it.excluded.is_empty() {
            let names = path[..index].iter().flat_map(|below| &below.names);
            verdict = names.map(|name| judge_name(name, it)).fold(verdict, Verdict::min);
        }
    }
    verdict
}

fn is_usable(certificate: &Description<'_>, role: Role) -> bool {
    let usage = if role == Role::Server { 1 } else { 2 };
    matches!(certificate.validity, Validity::Long | Validity::Now)
        && certificate.usages.is_none_or(|usages| usages & (usage | 4) != 0)
        && certificate.unknown != Some(true)
}

/// A name or a subtree as a list of parts, the most significant first: the labels of a domain and
/// then the local part of a mailbox, or the bits of an address. A subtree is a prefix of its names.
type Parts = Vec<String>;

/// The last part of a subtree that covers only the names below its domain.
const ANY_LABEL: &str = "";
const WILDCARD: &str = "*";

fn has_plain_subtrees(ca: &Description<'_>) -> Verdict {
    let mut subtrees = ca.permitted.iter().chain(&ca.excluded);
    if subtrees.all(|it| plain_subtree(it).is_some()) { Verdict::Valid } else { Verdict::Unknown }
}

fn judge_name(name: &Name<'_>, ca: &Description<'_>) -> Verdict {
    let of_its_kind = |subtrees: &[Name<'_>]| -> Option<Vec<Parts>> {
        subtrees.iter().filter(|it| it.0 == name.0).map(plain_subtree).collect()
    };
    let (Some(name), Some(permitted), Some(excluded)) =
        (plain_name(name), of_its_kind(&ca.permitted), of_its_kind(&ca.excluded))
    else {
        return Verdict::Unknown;
    };
    // A wildcard is excluded if any name that it stands for is excluded.
    let covers = |subtree: &Parts, expands_wildcard: bool| {
        let matches = |(ours, theirs): (&String, &String)| {
            ours == theirs
                || (ours == ANY_LABEL && !theirs.ends_with('@'))
                || (expands_wildcard && theirs == WILDCARD)
        };
        subtree.len() <= name.len() && subtree.iter().zip(&name).all(matches)
    };
    let is_permitted = permitted.is_empty() || permitted.iter().any(|it| covers(it, false));
    is(is_permitted && !excluded.iter().any(|it| covers(it, true)))
}

/// The parts of `a.test`, `*.a.test`, `ada@a.test`, `x://a.test/b` or an IPv4 address.
fn plain_name((kind, bytes): &Name<'_>) -> Option<Parts> {
    let text = || str::from_utf8(bytes).ok();
    match kind {
        Kind::Dns => match text()?.strip_prefix("*.") {
            Some(parent) => below(parent, WILDCARD),
            None => labels(text()?),
        },
        Kind::Mail => {
            let (local, domain) = text()?.split_once('@').filter(|(local, _)| is_word(local))?;
            below(domain, &format!("{local}@"))
        }
        Kind::Uri => {
            let (domain, path) = text()?.strip_prefix("x://")?.split_once('/')?;
            labels(domain).filter(|_| is_word(path))
        }
        Kind::Ip => address_bits(bytes),
    }
}

fn plain_subtree(subtree @ (kind, bytes): &Name<'_>) -> Option<Parts> {
    if *kind == Kind::Ip {
        let (address, mask) = bytes.split_at_checked(4)?;
        let mask = u32::from_be_bytes(mask.try_into().ok()?);
        let prefix = address_bits(address)?.into_iter().take(mask.leading_ones() as usize);
        return (mask.leading_ones() + mask.trailing_zeros() == 32).then(|| prefix.collect());
    }
    match str::from_utf8(bytes).ok()? {
        "" => Some(Vec::new()),
        text if *kind == Kind::Mail && text.contains('@') => plain_name(subtree),
        text => text.strip_prefix('.').map_or(labels(text), |parent| below(parent, ANY_LABEL)),
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphabetic())
}

fn labels(domain: &str) -> Option<Parts> {
    domain.rsplit('.').map(|label| is_word(label).then(|| label.to_ascii_lowercase())).collect()
}

fn below(domain: &str, last: &str) -> Option<Parts> {
    Some([labels(domain)?, vec![last.to_owned()]].concat())
}

fn address_bits(address: &[u8]) -> Option<Parts> {
    let address = u32::from_be_bytes(address.try_into().ok()?);
    Some(format!("{address:032b}").chars().map(String::from).collect())
}

/// `path` ends below the trusted certificate, whose policies do not count.
fn judge_policies(path: &Path<'_>) -> Verdict {
    let mut mappings = path.iter().flat_map(|it| &it.mappings);
    if mappings.any(|(from, to)| *from == ANY_POLICY || *to == ANY_POLICY) {
        return Verdict::Unknown;
    }
    let is_required = has_run_out(path, 0, |it| it.required_after);
    is(!is_required || reaches_leaf(path, path.len() - 1, ANY_POLICY))
}

/// Whether a certificate at `from` or above has a `limit` that those below it, down to `from`, have
/// used up.
fn has_run_out(path: &Path<'_>, from: usize, limit: fn(&Description<'_>) -> Option<u8>) -> bool {
    (from..path.len()).any(|index| {
        let used = (from..index).filter(|at| !is_self_issued_ca(path, *at)).count();
        limit(path[index]).is_some_and(|limit| used >= usize::from(limit))
    })
}

fn is_self_issued_ca(path: &Path<'_>, index: usize) -> bool {
    index > 0 && path[index].subject == path[index].issuer
}

/// Whether the policy that the issuer of `path[index]` expects continues down to the leaf.
fn reaches_leaf(path: &Path<'_>, index: usize, expected: u8) -> bool {
    let allows_any =
        is_self_issued_ca(path, index) || !has_run_out(path, index + 1, |it| it.no_any_after);
    let allows_mapping = !has_run_out(path, index + 1, |it| it.no_mapping_after);
    let valid = |asserted: &u8| match *asserted {
        ANY_POLICY => allows_any.then_some(expected),
        policy => (expected == policy || expected == ANY_POLICY).then_some(policy),
    };
    let continues = |policy: u8| {
        let mut mapped = path[index].mappings.iter().filter(|(from, _)| *from == policy).peekable();
        match mapped.peek() {
            None => reaches_leaf(path, index - 1, policy),
            Some(_) => allows_mapping && mapped.any(|(_, to)| reaches_leaf(path, index - 1, *to)),
        }
    };
    let valid: BTreeSet<u8> = path[index].policies.iter().filter_map(valid).collect();
    valid.into_iter().any(|policy| index == 0 || continues(policy))
}
