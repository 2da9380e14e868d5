rules:
  unpinned-uses:
    config:
      # The workflows use only the actions of GitHub, PyPA and the Rust project, by their release tags.
      policies:
        actions/*: ref-pin
        pypa/gh-action-pypi-publish: ref-pin
        rust-lang/crates-io-auth-action: ref-pin
