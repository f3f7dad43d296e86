//! Tests of the CEL crate's public interface and of its limits. Values and costs are compared with cel-go's in
//! `e2e/upstream`.

use corten_json::{Value as Json, json};
use proptest::prelude::*;

use crate::cost::Meter;
use crate::*;

fn eval(env: &Env, bindings: &Bindings<'_>, source: &str) -> Result<Json, String> {
    let program = env.compile(source).map_err(|error| error.to_string())?;
    let value = program.eval(bindings, &mut Budget::new(RUNTIME_BUDGET));
    value
        .and_then(|value| value.to_json())
        .map_err(|error| error.to_string())
}

fn closed(source: &str) -> Result<Json, String> {
    eval(
        &Env::new().with_mutation_types().with_bind(),
        &Bindings::new(),
        source,
    )
}

#[test]
fn a_compile_error_points_to_its_place() {
    let expected = "ERROR: <input>:2:4: found no matching overload for '_>_' applied to '(int, string)'\n |  1 > 'a'\n | ...^";
    assert_eq!(closed("true &&\n 1 > 'a'").unwrap_err(), expected);
}

#[test]
fn object_literals_become_json_when_their_names_match_their_paths() {
    let object =
        "Object{spec: Object.spec{ports: [Object.spec.ports{port: 80}], ?gone: optional.none()}}";
    assert_eq!(
        closed(object),
        Ok(json!({"spec": {"ports": [{"port": 80}]}}))
    );
    let patch =
        "[JSONPatch{op: 'add', path: '/' + jsonpatch.escapeKey('a/~'), value: Object.spec{n: 1}}]";
    assert_eq!(
        closed(patch),
        Ok(json!([{"op": "add", "path": "/a~1~0", "value": {"n": 1}}]))
    );
    assert!(
        closed("Object{spec: Object.status{}}")
            .unwrap_err()
            .contains("unexpected type name")
    );
    assert!(
        closed("JSONPatch{op: 1}")
            .unwrap_err()
            .contains("expected type of field 'op'")
    );
}

#[test]
fn optional_features_are_undeclared_by_default() {
    for source in ["Object{}", "jsonpatch.escapeKey('')", "cel.bind(a, 1, a)"] {
        assert!(closed(source).is_ok(), "{source}");
        assert!(
            Env::new()
                .compile(source)
                .unwrap_err()
                .to_string()
                .contains("undeclared reference")
        );
    }
}

#[test]
fn a_lazy_variable_is_charged_once_and_only_when_used() {
    let [range, broken] =
        ["lists.range(100)", "1 / 0"].map(|source| Env::new().compile(source).unwrap());
    let env = Env::new()
        .lazy_variable("range", range.result_type())
        .lazy_variable("broken", &Type::Int);
    let bindings = Bindings::new()
        .lazy_variable("range", &range)
        .lazy_variable("broken", &broken);
    let program = env.compile("variables.range.size()").unwrap();
    let costs = [(); 2].map(|()| {
        let mut budget = Budget::new(1000);
        program.eval(&bindings, &mut budget).unwrap();
        1000 - budget.remaining()
    });
    assert_eq!(costs, [114, 3]);
    let error = eval(&env, &bindings, "variables.broken").unwrap_err();
    assert_eq!(
        error,
        "composited variable \"broken\" fails to evaluate: division by zero"
    );
}

struct Echo;

impl Authorizer for Echo {
    fn check(&self, check: &AccessCheck) -> Decision {
        let reason = format!(
            "{} {} {} {:?}",
            check.verb, check.resource, check.name, check.service_account
        );
        Decision {
            allowed: check.path.is_some(),
            reason,
            error: None,
        }
    }
}

#[test]
fn the_authorizer_is_asked_at_most_twice() {
    let request = AccessCheck {
        resource: "pods".to_owned(),
        ..AccessCheck::default()
    };
    let bindings = Bindings::new().authorizer(&Echo, request);
    let ask = |source| eval(&Env::new().with_authorizer(), &bindings, source);
    assert_eq!(
        ask("authorizer.requestResource.name('a').check('get').reason()"),
        Ok(json!("get pods a None"))
    );
    assert_eq!(
        ask(
            "authorizer.serviceAccount('n', 's').group('').resource('nodes').check('list').reason()"
        ),
        Ok(json!("list nodes  Some((\"n\", \"s\"))"))
    );
    assert_eq!(
        ask("['/a', '/b'].all(p, authorizer.path(p).check('get').allowed())"),
        Ok(json!(true))
    );
    let thrice =
        ask("['/a', '/b', '/c'].all(p, authorizer.path(p).check('get').allowed()) || true");
    assert_eq!(thrice, Err(EvalError::CostLimit.to_string()));
}

#[test]
fn evaluations_share_their_budget() {
    let program = Env::new().compile("lists.range(10)").unwrap();
    let mut budget = Budget::new(30);
    assert!(program.eval(&Bindings::new(), &mut budget).is_ok());
    assert_eq!(
        program.eval(&Bindings::new(), &mut budget).unwrap_err(),
        EvalError::OutOfBudget
    );
}

#[test]
fn comparing_nested_values_counts_as_work() {
    let json = json!([vec![1; 100]]);
    let value = Value::from_json(&json);
    let mut meter = Meter::default();
    meter.allocate(cost::WORK_MAX - 1000).unwrap();
    assert_eq!(value.equals(&value, &mut meter), Ok(true));
    assert_eq!(value.equals(&value, &mut meter), Err(EvalError::CostLimit));
}

#[test]
fn a_new_list_is_charged_for_the_bytes_that_it_decodes() {
    let json = json!(["AAAA".repeat(1000)]);
    let decl = Decl::list(Decl::bytes());
    let Ok(Value::List(list)) = Value::typed(&json, &decl) else {
        panic!("not a list");
    };
    let joined = Value::List(list.concat(&list, &mut Meter::default()).unwrap());
    assert_eq!(joined.unshared_bytes(), 2 * (size_of_val(&joined) + 3000));
}

#[test]
fn the_deepest_accepted_expressions_fit_the_stack_of_a_thread() {
    let shapes = [
        ("(", "1", ")", 99),
        ("int(", "1 + 1", ")", 98),
        ("[1].all(x, ", "true", ")", 98),
        ("", "1", " + 1", 249),
        ("", "[1]", ".map(x, x)", 248),
    ];
    for (open, middle, close, deepest) in shapes {
        let nested = |depth| {
            closed(&format!(
                "{}{middle}{}",
                open.repeat(depth),
                close.repeat(depth)
            ))
        };
        nested(deepest).unwrap();
        assert!(
            nested(deepest + 2)
                .unwrap_err()
                .contains("recursion limit exceeded"),
            "{middle}"
        );
    }
    assert_eq!(closed(&["true"; 1000].join(" && ")), Ok(json!(true)));
}

#[test]
fn patterns_mean_what_they_mean_in_go() {
    let cases = [
        (r"^\d$", "٣", false),
        (r"^[a&&b]$", "&", true),
        (r"^[[a]$", "[", true),
        (r"^[\w-.]+$", "a-.", true),
        ("a{,2}", "a{,2}", true),
        ("(a{40}|b){25}c{0,1000}", "c", false),
        (r"\<a", "<a", true),
        (r"\Q.*\E", "ab", false),
    ];
    for (pattern, text, expected) in cases {
        assert_eq!(
            Pattern::new(pattern).unwrap().is_match(text),
            expected,
            "{pattern}"
        );
    }
    for invalid in [
        "a**",
        "(?x)a",
        "(?=a)",
        r"\1",
        r"\u0041",
        "a{1001}",
        "(a{40}b){26}",
        "[b-a]",
        "(a",
    ] {
        assert!(Pattern::new(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn the_classes_of_a_pattern_that_ignores_case_have_a_limit() {
    let wide = r"[\x00-\x{10FFFF}]";
    assert!(Pattern::new(&wide.repeat(17)).is_ok());
    assert!(Pattern::new(&format!("(?i){}", wide.repeat(17))).is_err());
    assert!(Pattern::new(r"(?i)[\pL\pN]+[a-z]\S").is_ok());
}

proptest! {
    #[test]
    fn no_text_panics(text in r#"[-a-cxu0-2é'"\\(){}\[\].,:?+*!=%/ ]{0,12}"#) {
        let _ = (closed(&text), Pattern::new(&text), corten_syntax::formats::is_uri(&format!("a://{text}")));
    }
}

#[test]
fn the_text_that_a_function_parses_or_searches_for_counts_as_work() {
    let env = Env::new().variable("s", Decl::string());
    let text = json!("x".repeat(1 << 20));
    let bindings = Bindings::new().value("s", Value::from_json(&text));
    let is_cheap = |times| {
        eval(
            &env,
            &bindings,
            &format!("lists.range({times}).all(i, bool(s) || true)"),
        )
        .is_ok()
    };
    assert_eq!([10, 200].map(is_cheap), [true, false]);
}

#[test]
fn includes_searches_a_list_and_compares_any_other_value() {
    for (source, expected) in [
        ("[1, 2].includes(2)", true),
        ("[1, 2].includes('2')", false),
        ("[1].includes([1])", false),
        ("'ab'.includes('ab')", true),
        ("'ab'.includes('a')", false),
    ] {
        assert_eq!(closed(source), Ok(json!(expected)), "{source}");
    }
}

#[test]
fn only_a_call_of_a_method_is_refused() {
    let refusal = refuse_method("[1].includes(1)", "includes").unwrap();
    let expected = "ERROR: <input>:1:13: undeclared reference to 'includes'\n";
    assert!(refusal.to_string().starts_with(expected), "{refusal}");
    for source in ["a.includes", "'.includes(' == a"] {
        assert_eq!(refuse_method(source, "includes"), None, "{source}");
    }
}

#[test]
fn an_undeclared_name_gets_the_most_similar_names_as_suggestions() {
    let env = Env::new().variable("object", Decl::dynamic());
    for (source, expected) in [
        ("x", "'x'\n"),
        ("ojbect", "'ojbect' (did you mean 'object'?)\n"),
        ("[1].mix()", "'mix' (did you mean 'max' or 'min'?)\n"),
        ("'a'.starts()", "'starts' (did you mean 'startsWith'?)\n"),
    ] {
        let error = env.compile(source).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn estimates_follow_the_sizes_of_urls_types_and_dynamic_values() {
    let env = Env::new()
        .variable("text", Decl::string().with_max_size(100))
        .variable("any", Decl::dynamic().with_max_size(64));
    for (source, expected) in [
        ("url(text).getHost().contains('a')", 22),
        ("url(text).getEscapedPath().contains('a')", 42),
        ("type(any) == type(text)", 5),
        ("any.includes(1)", 65),
        ("any.field", 2),
        ("has((true ? any : any).field)", 1),
        ("has((true ? any : dyn(any)).field)", 3),
    ] {
        let program = env.compile(source).unwrap();
        assert_eq!(program.estimated_cost(), expected, "{source}");
    }
}
