//! Which releases of its Python packages a cluster accepts, beside those that its code was loaded
//! with.

use std::fmt;

use crate::version::Version;

/// A major number from this one on is a year, as in `2025.11.3`.
const YEAR_MIN: u64 = 1000;

/// Which releases of a package a replica may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PackageRule {
    /// Only the release in the fingerprint.
    #[default]
    Exact,
    /// Also the earlier and later patch releases and post-releases of that one.
    Patch,
}

impl PackageRule {
    /// Returns whether these two versions count as the same. A text that is no version in the
    /// normal form of PEP 440, such as a digest, equals only itself.
    #[must_use]
    pub fn accepts(self, one: &str, other: &str) -> bool {
        one == other
            || self == Self::Patch
                && Series::of(one).is_some_and(|it| Series::of(other) == Some(it))
    }

    /// Returns the first cluster version whose replicas all know this rule.
    #[must_use]
    pub const fn first_version(self) -> Version {
        match self {
            Self::Exact => Version::V1,
            Self::Patch => Version::V2,
        }
    }
}

impl fmt::Display for PackageRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exact => "exact",
            Self::Patch => "patch",
        })
    }
}

/// What the patch releases of a version have in common.
#[derive(PartialEq, Eq)]
struct Series<'a> {
    epoch: u64,
    major: u64,
    minor: u64,
    /// Names a variant of the package, as `cpu` does in `2.3.1+cpu`.
    local: &'a str,
}

impl<'a> Series<'a> {
    /// Returns `None` if the version promises nothing about its neighbours: a pre-release, a
    /// development release, `0.0.x`, or a date.
    fn of(version: &'a str) -> Option<Self> {
        let number = |text: &str| text.parse::<u64>().ok();
        let (public, local) = version.split_once('+').unwrap_or((version, ""));
        let (epoch, rest) = public.split_once('!').unwrap_or(("0", public));
        let (release, post) = rest.split_once(".post").unwrap_or((rest, "0"));
        number(post)?;
        let numbers: Vec<u64> = release.split('.').map(number).collect::<Option<_>>()?;
        let (major, minor) = (*numbers.first()?, numbers.get(1).copied().unwrap_or(0));
        let has_patches = (major, minor) != (0, 0) && major < YEAR_MIN;
        has_patches.then_some(Self { epoch: number(epoch)?, major, minor, local })
    }
}

#[cfg(test)]
mod tests {
    use super::PackageRule::{Exact, Patch};

    #[test]
    fn patch_releases_are_accepted_in_both_directions_and_only_by_that_rule() {
        for (one, other) in [
            ("2.14.3", "2.14.10"),
            ("0.27.0", "0.27.2"),
            ("1.4", "1.4.1"),
            ("5", "5.0.1"),
            ("4.9.0.80", "4.9.1.2"),
            ("2.9.0", "2.9.0.post0"),
            ("1!2.0.1", "1!2.0.2"),
            ("2.3.0+cpu", "2.3.1+cpu"),
        ] {
            assert!(Patch.accepts(one, other) && Patch.accepts(other, one), "{one} {other}");
            assert!(!Exact.accepts(one, other), "{one} {other}");
        }
    }

    #[test]
    fn other_versions_equal_only_themselves() {
        for (one, other) in [
            ("2.14.3", "2.15.0"),
            ("2.1.0", "2.10.0"),
            ("1.4.0", "2.4.0"),
            ("3.11", "3.12"),
            ("0.0.1", "0.0.2"),
            ("2025.11.3", "2025.11.12"),
            ("1.4.0rc1", "1.4.0"),
            ("1.4.1a1", "1.4.1a2"),
            ("1.4.1.dev3", "1.4.1"),
            ("1.4.1.post1.dev3", "1.4.1"),
            ("1!2.0.1", "2.0.1"),
            ("2.3.1+cpu", "2.3.1+cu121"),
            ("2.3.1+cpu", "2.3.1"),
            ("sha256 1234", "sha256 1235"),
            ("", "1.0"),
        ] {
            assert!(!Patch.accepts(one, other) && !Patch.accepts(other, one), "{one} {other}");
            assert!(Patch.accepts(one, one), "{one}");
        }
    }
}
