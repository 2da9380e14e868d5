//! The OpenAPI 3.1 document. `openapi.json` has the fixed part; each method of a class adds a path.
//!
//! The worker provides the schemas of hosted classes. The schemas of other classes come from the
//! texts of the annotations.

use concoord::{Interface, Method, Parameter, ParameterKind};
use concoord_protocol::builtin::{self, Role, SessionRule};
use concoord_protocol::interface::is_callable;
use concoord_protocol::operation::Operation;
use hyper::http::request::Parts;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use crate::problem::Problem;
use crate::query::{flag, name_in_query};
use crate::request::parameters_and;
use crate::tokens::TokenClient;

/// Maximum depth of an annotation that is translated. Deeper parts allow any value.
const DEPTH_MAX: usize = 8;

/// The schemas of a method.
#[derive(Deserialize)]
struct Schemas {
    arguments: Json,
    result: Json,
    /// The arguments that are JSON in a query, too.
    structured: Vec<String>,
}

#[expect(clippy::indexing_slicing, reason = "the fixed part has these objects")]
pub(crate) async fn document(head: &Parts, token_client: &TokenClient) -> Result<Json, Problem> {
    // Earlier releases ignore all parameters.
    let [own] = parameters_and(head, ["own"], &[], |_, _| true)?;
    let is_only_own = flag("own", own.as_deref())?;
    let classes = token_client.classes().await?;
    let hosted = token_client.schemas().await?;
    let mut document: Json = include_str!("openapi.json").parse().expect("the file is JSON");
    document["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    for (name, schema) in hosted["components"].as_object().into_iter().flatten() {
        document["components"]["schemas"][name] = schema.clone();
    }
    if let Some(value_classes) = hosted.get("value_classes") {
        document["x-value-classes"] = value_classes.clone();
    }
    let searches = ["find", "count", "distinct"]
        .map(|kind| (kind, take_get(&mut document, &format!("/v1/{kind}/{{class}}/{{index}}"))));
    let searches_of_class = ["find", "count"]
        .map(|kind| (kind, take_get(&mut document, &format!("/v1/{kind}/{{class}}"))));
    let mut tags = Vec::new();
    for interface in classes.all() {
        if is_only_own && interface.class.starts_with("concoord.") {
            continue;
        }
        let class = classes.name_of(interface);
        let indexes = hosted["indexes"][&interface.class].as_object().cloned().unwrap_or_default();
        tags.push(json!({
            "name": class,
            "description": interface.doc,
            "x-class": interface.class,
            "x-built-in": builtin::interface(&interface.class).is_some(),
            "x-indexes": indexes,
        }));
        if is_hosted(interface, &hosted) {
            for (kind, general) in &searches_of_class {
                document["paths"][format!("/v1/{kind}/{class}")]["get"] =
                    search_of_class(general.clone(), class);
            }
        }
        for (name, index) in &indexes {
            for (kind, general) in &searches {
                document["paths"][format!("/v1/{kind}/{class}/{name}")]["get"] =
                    search(general.clone(), class, name, index);
            }
        }
        let is_public =
            |it: &&Method| is_callable(&it.name) || it.name == Operation::Create.method();
        for method in interface.methods.iter().filter(is_public) {
            let path = format!("/v1/call/{class}/{}", method.name);
            let schemas = Schemas::deserialize(&hosted["classes"][&interface.class][&method.name]);
            let schemas = schemas.unwrap_or_else(|_| Schemas {
                arguments: arguments(&method.parameters),
                result: schema(&method.returns, 0),
                structured: Vec::new(),
            });
            let post = operation(class, interface, method, &schemas);
            document["paths"][&path]["post"] = post.clone();
            if method.read_only {
                document["paths"][&path]["get"] = read(post, &schemas);
            }
        }
    }
    document["tags"] = tags.into();
    Ok(document)
}

fn operation(class: &str, interface: &Interface, method: &Method, schemas: &Schemas) -> Json {
    let declaration = builtin::declarations().get(&interface.class);
    let rule = declaration.map(|it| it.session_rule(&method.name));
    let role = declaration.and_then(|it| it.role(&method.name));
    let session = if rule == Some(SessionRule::Always) { "requiredSession" } else { "session" };
    // The annotation says `bool`, but the method returns a fencing token. Only Python's proxies
    // turn the token into `True`.
    let result = if let Some(Role::Acquires { .. }) = role {
        json!({ "type": ["integer", "boolean"], "description": "The fencing token, or false." })
    } else {
        schemas.result.clone()
    };
    let warnings = json!({ "type": "array", "items": { "type": "string" } });
    let properties = json!({ "result": result, "warnings": warnings });
    let reply = json!({ "type": "object", "required": ["result"], "properties": properties });
    let parameters = ["name", "guard", "plain", "ints", "idempotencyKey", session].map(parameter);
    json!({
        "operationId": format!("{}_{}", class.replace('.', "_"), method.name),
        "tags": [class],
        "description": method.doc,
        "x-read-only": method.read_only,
        "parameters": parameters,
        "requestBody": {
            "required": method.parameters.iter().any(is_required),
            "content": { "application/json": { "schema": schemas.arguments } },
        },
        "responses": {
            "200": {
                "description": "The method has returned. The schema is that of `plain=true`.",
                "content": { "application/json": { "schema": reply } },
            },
            "default": { "$ref": "#/components/responses/problem" },
        },
    })
}

/// Turns the `POST` of a read-only method into its `GET`.
#[expect(clippy::indexing_slicing, reason = "these are objects, and a missing key gives null")]
fn read(mut post: Json, schemas: &Schemas) -> Json {
    let mut parameters = Vec::from(["name", "guard", "plain", "ints", "session"].map(parameter));
    let arguments = &schemas.arguments;
    for (name, schema) in arguments["properties"].as_object().into_iter().flatten() {
        let required = arguments["required"].as_array().is_some_and(|it| it.contains(&json!(name)));
        let mut each = json!({ "name": name_in_query(name), "in": "query", "required": required });
        if schemas.structured.contains(name) {
            each["content"] = json!({ "application/json": { "schema": schema } });
        } else {
            each["schema"] = schema.clone();
        }
        parameters.push(each);
    }
    if arguments["additionalProperties"] != false {
        parameters.push(parameter("args"));
    }
    post["operationId"] = format!("read.{}", post["operationId"].as_str().unwrap_or("")).into();
    post["parameters"] = parameters.into();
    post.as_object_mut().and_then(|fields| fields.shift_remove("requestBody"));
    post
}

/// Whether a class is a hosted one. Only the `schemas` tell those from embedded classes.
fn is_hosted(interface: &Interface, schemas: &Json) -> bool {
    schemas.get("classes").and_then(|it| it.get(&interface.class)).is_some()
}

/// Removes a path from the fixed part, and returns its `GET` as a template.
fn take_get(document: &mut Json, path: &str) -> Json {
    let paths = document.get_mut("paths").and_then(Json::as_object_mut);
    let mut item = paths.and_then(|it| it.shift_remove(path)).unwrap_or_default();
    item.get_mut("get").map(Json::take).unwrap_or_default()
}

/// Turns the `GET` for any hosted class into that of one.
#[expect(clippy::indexing_slicing, reason = "these are objects, and a missing key gives null")]
fn search_of_class(mut get: Json, class: &str) -> Json {
    let kind = get["operationId"].as_str().unwrap_or_default();
    get["operationId"] = format!("{kind}.{}", class.replace('.', "_")).into();
    get["tags"] = json!([class]);
    get
}

/// Turns the `GET` for any index into that of one.
#[expect(clippy::indexing_slicing, reason = "these are objects, and a missing key gives null")]
fn search(mut get: Json, class: &str, name: &str, index: &Json) -> Json {
    let kind = get["operationId"].as_str().unwrap_or_default();
    get["operationId"] = format!("{kind}.{}_{name}", class.replace('.', "_")).into();
    get["tags"] = json!([class]);
    get["summary"] = format!("The index has the attributes {}.", index["attributes"]).into();
    get
}

fn parameter(name: &str) -> Json {
    json!({ "$ref": format!("#/components/parameters/{name}") })
}

/// Returns the schema of the arguments: an object, unless some can only be passed by position.
fn arguments(parameters: &[Parameter]) -> Json {
    let has = |kind| parameters.iter().any(|parameter| parameter.kind == kind);
    if has(ParameterKind::PositionalOnly) || has(ParameterKind::VarPositional) {
        return json!({ "type": "array", "items": {} });
    }
    let mut properties = Map::new();
    for parameter in parameters.iter().filter(|it| it.kind != ParameterKind::VarKeyword) {
        let mut schema = schema(&parameter.annotation, 0);
        if let (Some(fields), Some(default)) = (schema.as_object_mut(), &parameter.default) {
            fields.insert("description".into(), format!("default: {default}").into());
        }
        properties.insert(parameter.name.clone(), schema);
    }
    let required = parameters.iter().filter(|it| is_required(it)).map(|it| it.name.as_str());
    json!({
        "type": "object",
        "properties": properties,
        "required": required.collect::<Json>(),
        "additionalProperties": has(ParameterKind::VarKeyword),
    })
}

const fn is_required(parameter: &Parameter) -> bool {
    parameter.default.is_none()
        && !matches!(parameter.kind, ParameterKind::VarPositional | ParameterKind::VarKeyword)
}

/// Translates a Python type annotation to a JSON schema. If JSON can't express the type, the schema
/// allows any value.
fn schema(annotation: &str, depth: usize) -> Json {
    let annotation = annotation.trim().trim_matches(['\'', '"']).trim_start_matches("typing.");
    if depth == DEPTH_MAX {
        return json!({});
    }
    let inner = |part: &str| schema(part, depth + 1);
    if let alternatives @ [_, _, ..] = split(annotation, '|').as_slice() {
        return json!({ "anyOf": alternatives.iter().map(|it| inner(it)).collect::<Json>() });
    }
    let generic = annotation.strip_suffix(']').and_then(|rest| rest.split_once('['));
    let (name, arguments) = generic.unwrap_or((annotation, ""));
    match (name, split(arguments, ',').as_slice()) {
        ("None", _) => json!({ "type": "null" }),
        ("bool", _) => json!({ "type": "boolean" }),
        ("int", _) => json!({ "type": "integer" }),
        ("float", _) => json!({ "type": "number" }),
        ("str", _) => json!({ "type": "string" }),
        ("Optional", [value]) => json!({ "anyOf": [inner(value), { "type": "null" }] }),
        ("list" | "List", [item]) => json!({ "type": "array", "items": inner(item) }),
        ("dict" | "Dict", ["str", value]) => {
            json!({ "type": "object", "additionalProperties": inner(value) })
        }
        _ => json!({}),
    }
}

/// Splits a text at each separator outside of brackets.
fn split(text: &str, separator: char) -> Vec<&str> {
    let mut depth = 0;
    let parts = text.split(|character| {
        depth += i32::from(character == '[') - i32::from(character == ']');
        character == separator && depth == 0
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_annotations_are_translated() {
        let numbers = json!({ "anyOf": [{ "type": "integer" }, { "type": "number" }] });
        let map = json!({ "type": "object", "additionalProperties": numbers });
        let expected = json!({ "anyOf": [{ "type": "array", "items": map }, { "type": "null" }] });
        assert_eq!(schema("'list[dict[str, int | float]] | None'", 0), expected);
    }

    #[test]
    fn other_annotations_allow_any_value() {
        for annotation in ["", "Seat", "dict[int, str]", "tuple[int, int]", "]["] {
            assert_eq!(schema(annotation, 0), json!({}), "{annotation}");
        }
    }
}
