//! Glob matching with the wildcards `*` and `?`.

/// Whether `name` matches a glob pattern. Uses backtracking, so both inputs must be short.
pub fn glob_matches(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([b'*', rest @ ..], _) => (0..=name.len()).any(|at| glob_matches(rest, &name[at..])),
        ([b'?', rest @ ..], [_, name @ ..]) => glob_matches(rest, name),
        ([a, rest @ ..], [b, name @ ..]) => a == b && glob_matches(rest, name),
        ([], name) => name.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn glob_supports_star_and_question_mark_and_must_match_the_whole_name() {
        for (pattern, name, expected) in [
            ("eth*", "eth0", true),
            ("*", "anything", true),
            ("e?h0", "eth0", true),
            ("*0", "eth0", true),
            ("eth*", "ens3", false),
            ("eth", "eth0", false),
            ("eth?", "eth", false),
        ] {
            let matched = super::glob_matches(pattern.as_bytes(), name.as_bytes());
            assert_eq!(matched, expected, "{pattern} {name}");
        }
    }
}
