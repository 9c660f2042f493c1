//! The version that a server reports.

/// The major, minor and patch numbers.
pub(crate) type VersionNumbers = (u32, u32, u32);

/// Parses a version such as `3.6.5`, `9.0.0-rc1` or `7.1`. A missing patch number counts as 0.
pub(crate) fn parse_version(version: &str) -> Option<VersionNumbers> {
    let mut numbers = version.split(['.', '-']).map_while(|number| number.parse().ok());
    Some((numbers.next()?, numbers.next()?, numbers.next().unwrap_or(0)))
}
