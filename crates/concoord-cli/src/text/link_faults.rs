//! Finds the host behind slow or flapping links, for `concoord status`.
//!
//! A replica can't tell which end of a bad link is at fault, so both ends report the link. If one host
//! has a bad network, then all bad links end at that host, and only that host is named.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::address::Address;
use concoord_protocol::host::LinkFault;

/// What one member says about its link with another.
#[derive(Clone, Copy)]
pub(crate) struct LinkReport<'a> {
    pub(crate) reporter: &'a Address,
    pub(crate) other: &'a Address,
    pub(crate) fault: LinkFault,
}

/// The links of one host that have the same kind of fault.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BadLinks<'a> {
    pub(crate) host: &'a Address,
    pub(crate) others: BTreeSet<&'a Address>,
    /// The worst fault that was reported for these links.
    pub(crate) fault: LinkFault,
}

impl BadLinks<'_> {
    pub(crate) fn describe(&self) -> String {
        let others = Vec::from_iter(self.others.iter().map(ToString::to_string));
        self.fault.describe(others.join(" and "))
    }
}

/// Assigns each reported link to one of its ends: to the end with more bad links of that kind.
pub(crate) fn assign(mut reports: Vec<LinkReport<'_>>) -> Vec<BadLinks<'_>> {
    let mut assigned = Vec::new();
    while let Some(&first) = reports.first() {
        let is_alike = |report: &LinkReport<'_>| report.fault.name() == first.fault.name();
        let mut links = BTreeMap::<&Address, BTreeSet<&Address>>::new();
        for report in reports.iter().filter(|it| is_alike(it)) {
            links.entry(report.reporter).or_default().insert(report.other);
            links.entry(report.other).or_default().insert(report.reporter);
        }
        // Among equals, prefer a host that has reported, since a one-way fault shows only there.
        let (host, others) = links
            .into_iter()
            .max_by_key(|(host, others)| (others.len(), *host == first.reporter))
            .expect("the first report has two ends");
        let taken =
            reports.extract_if(.., |it| is_alike(it) && [it.reporter, it.other].contains(&host));
        let fault = taken.map(|report| report.fault).max().expect("the host has a bad link");
        assigned.push(BadLinks { host, others, fault });
    }
    assigned
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const DELAYED: LinkFault = LinkFault::Delayed(Duration::from_millis(900));

    const fn flapping(outages: u32) -> LinkFault {
        LinkFault::Flapping { outages, since_last: Duration::from_secs(3) }
    }

    fn lines(reports: &[(usize, usize, LinkFault)]) -> Vec<String> {
        let hosts = ["a:1", "b:1", "c:1"].map(|it| it.parse::<Address>().unwrap());
        let report = |&(from, to, fault): &(usize, usize, _)| LinkReport {
            reporter: &hosts[from],
            other: &hosts[to],
            fault,
        };
        let assigned = assign(reports.iter().map(report).collect());
        assigned.iter().map(|it| format!("{}: {}", it.host, it.describe())).collect()
    }

    #[test]
    fn only_the_host_at_which_all_bad_links_end_is_named() {
        let expected =
            ["b:1: its link with a:1 and c:1 has failed 18 times in 5 min, last 3.0 s ago"];
        let by_others = [(0, 1, flapping(17)), (2, 1, flapping(18))];
        assert_eq!(lines(&by_others), expected);
        let by_itself = [(1, 0, flapping(18)), (1, 2, flapping(18))];
        assert_eq!(lines(&[by_others, by_itself].concat()), expected);
    }

    #[test]
    fn single_link_is_named_once_for_each_kind_of_fault() {
        let lines = lines(&[(0, 2, DELAYED), (2, 0, DELAYED), (2, 0, flapping(3))]);
        assert_eq!(lines[0], "a:1: its link with c:1 is slow: a round trip takes 0.9 s");
        assert!(
            lines.len() == 2 && lines[1].starts_with("c:1: its link with a:1 has failed 3 times")
        );
    }
}
