//! Tests of the declarations of the built-in classes.

use super::*;

/// Returns the methods whose declarations do not fit the rest of their class.
fn inconsistent_methods(declaration: &Declaration) -> Vec<&'static str> {
    let interface = declaration.interface();
    // Whether a client can call the method with `count` positional arguments.
    let accepts = |name: &str, count: usize| {
        interface.method(name).is_some_and(|method| {
            let required = method.parameters.iter().filter(|it| it.default.is_none()).count();
            (required..=method.parameters.len()).contains(&count)
        })
    };
    let has_parameter = |method: &str, name: &str| {
        interface.method(method).is_some_and(|it| it.parameters.iter().any(|it| it.name == name))
    };
    let releases = |name: &str, wanted: bool| {
        let role = declaration.role(name);
        matches!(role, Some(Role::Releases { all, .. }) if all == wanted)
    };
    let is_named = |name: &str, wanted: Option<bool>| {
        declaration.roles().iter().any(|(_, role)| {
            matches!(*role, Role::Acquires { release, shared, .. }
                if release == name && wanted.is_none_or(|wanted| wanted == shared))
        })
    };
    let can_be_held = declaration.with_methods().is_some();
    let fits = |name: &str, role: Role| match role {
        Role::Acquires { release, .. } => {
            can_be_held && accepts(name, 0) && releases(release, false)
        }
        Role::Releases { owner, all } => {
            let counts = accepts(name, 1) && has_parameter(name, "n") && !accepts(name, 2);
            accepts(name, 0)
                && if all { can_be_held } else { is_named(name, None) }
                && counts == (owner == Owner::Count)
        }
        Role::Reacquires { release, token } => {
            releases(release, true)
                && accepts(token, 0)
                && interface.is_read_only(token)
                && declaration.token_method() == Some(token)
        }
        Role::Downgrades { exclusive, shared } => {
            is_named(exclusive, Some(false)) && is_named(shared, Some(true))
        }
        Role::Takes { put_back: undo } | Role::Leases { release: undo } => {
            accepts(undo, 1) && !interface.is_read_only(undo)
        }
    };
    let roles = declaration.roles().iter().filter_map(|&(name, role)| {
        (interface.is_read_only(name) || !fits(name, role)).then_some(name)
    });
    let rules = declaration.session_rules.iter().filter_map(|&(name, rule)| {
        matches!(rule, SessionRule::If(parameter) if !has_parameter(name, parameter))
            .then_some(name)
    });
    roles.chain(rules).collect()
}

#[test]
fn roles_of_each_class_fit_together() {
    for class in class_names() {
        let declaration = declarations().get(class).unwrap();
        assert_eq!(inconsistent_methods(declaration), [""; 0], "{class}");
    }
}

#[test]
fn roles_that_do_not_fit_are_found() {
    let stubs = r#"
class Wrong:
    @_acquires("missing")
    @_call
    def enter(self) -> bool: ...
    @_releases(by="caller")
    @_call
    def unnamed(self) -> None: ...
    @_reacquires(release="unnamed", getter="enter")
    @_call
    def wait(self) -> None: ...
    @_downgrades(exclusive="missing", shared="missing")
    @_call
    def downgrade(self) -> int: ...
    @_takes(put_back="enter")
    @_call
    def take(self) -> int: ...
    @_needs_session_if("missing")
    @_call
    def put(self, ephemeral: bool = False) -> None: ...
"#;
    let declarations = Declarations::new(stubs);
    let found = inconsistent_methods(declarations.get("concoord.object.wrong.Wrong").unwrap());
    assert_eq!(found, ["enter", "unnamed", "wait", "downgrade", "take", "put"]);
}

#[test]
fn calls_need_a_session_as_in_release_2_0() {
    let always = [
        ("BoundedSemaphore", "acquire"),
        ("Condition", "acquire"),
        ("Election", "campaign"),
        ("Lock", "acquire"),
        ("Lock", "release"),
        ("LockingQueue", "get"),
        ("Membership", "join"),
        ("RLock", "acquire"),
        ("RLock", "release"),
        ("ReadWriteLock", "acquire_read"),
        ("ReadWriteLock", "acquire_write"),
        ("Semaphore", "acquire"),
    ];
    for class in always.map(|(class, _)| class).into_iter().chain(["Map", "Queue"]) {
        let dotted = format!("concoord.object.{}.{class}", class.to_lowercase());
        let declaration = declarations().get(&dotted).unwrap();
        for method in &declaration.interface().methods {
            let expected = match (class, method.name.as_str()) {
                call if always.contains(&call) => SessionRule::Always,
                ("Map", "put" | "put_if_absent") => SessionRule::If("ephemeral"),
                _ => SessionRule::Never,
            };
            assert_eq!(declaration.session_rule(&method.name), expected, "{class}.{}", method.name);
        }
    }
}
