//! Secret: like a ConfigMap, for confidential data.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_json::Value;
use jiff::Timestamp;

use super::config_map::{DATA_BYTES_MAX, decoded_len, validate_immutable};
use crate::account_token;
use crate::field::{Errors, Path};
use crate::json::{Get, default_to, object_at, remove, set};
use crate::rules::ingress::{HTPASSWD_FIELD, HTPASSWD_KEY, KEY_PAIR_FIELD};
use crate::rules::keys::SECRET_TYPE_TLS;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, Fields, KindProperties, ResourceDescriptor, Strategy, declared_immutable, duration,
};
use crate::validation::names;

/// `secrets` of the core group.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "",
    version: "v1",
    kind: "Secret",
    list_kind: "SecretList",
    resource: "secrets",
    singular: "secret",
    short_names: &[],
    categories: &[],
    namespaced: true,
    storage_prefix: "secrets",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Type", "What the secret is for."),
        Column::text("Data", "Number of keys."),
        Column::AGE,
    ],
    strategy: &Secret,
};

struct Secret;

impl Strategy for Secret {
    fn properties(&self) -> &KindProperties {
        &KindProperties::NAMESPACED
    }

    fn default(&self, object: &mut Value) {
        default_to(object, "type", "Opaque");
        // A Secret's `stringData` is never stored. It is only a way to write `data` without base64.
        if let Some(Value::Object(texts)) = remove(object, "stringData")
            && !texts.is_empty()
            && let Some(data) = object_at(object, "data")
        {
            for (key, text) in texts {
                set(data, &key, STANDARD.encode(text.as_str().unwrap_or("")));
            }
        }
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        let path = Path::new("data");
        let mut bytes = 0;
        for (key, value) in object.entries("data") {
            errors.invalid_each(&path.key(key), key, names::config_map_key(key));
            bytes += decoded_len(value.as_str().unwrap_or(""));
        }
        if bytes > DATA_BYTES_MAX {
            errors.too_long(&path, DATA_BYTES_MAX);
        }
        validate_type(object, &path, errors);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_docker_config_is_object(object, &Value::Null, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_docker_config_is_object(new, old, errors);
        errors.declarative(|errors| {
            declared_immutable(new.at("type"), old.at("type"), &Path::new("type"), errors);
        });
        validate_immutable(new, old, &["data"], errors);
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        let kind = object.text("type");
        let data = object.at("data");
        // Decide whether this Secret is only a TLS key pair, because nodes may read the whole of such a Secret. An
        // Opaque Secret may hold passwords beside a certificate, so it counts only if it has no keys other than
        // `tls.crt`, `tls.key` and `ca.crt`.
        let is_pair = kind == SECRET_TYPE_TLS
            || kind == "Opaque"
                && data.has("tls.crt")
                && data.has("tls.key")
                && object.entries("data").count() == 2 + usize::from(data.has("ca.crt"));
        fields.add("type", kind);
        fields.add(KEY_PAIR_FIELD, if is_pair { "true" } else { "false" });
        let is_htpasswd =
            kind == "Opaque" && data.has(HTPASSWD_KEY) && object.entries("data").count() == 1;
        fields.add(HTPASSWD_FIELD, if is_htpasswd { "true" } else { "false" });
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        vec![
            meta.text("name").into(),
            object.text("type").into(),
            object.entries("data").count().into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }
}

fn validate_type(object: &Value, path: &Path<'_>, errors: &mut Errors) {
    let data = object.at("data");
    let annotations = object.at("metadata").at("annotations");
    let account = annotations.text(account_token::ACCOUNT_NAME);
    let mut need = |keys: &[&str]| {
        for key in keys.iter().filter(|key| !data.has(key)) {
            errors.required(&path.key(key), "");
        }
    };
    match object.text("type") {
        account_token::SECRET_TYPE if account.is_empty() => {
            let annotations = Path::new("metadata.annotations");
            errors.required(&annotations.key(account_token::ACCOUNT_NAME), "");
        }
        "kubernetes.io/dockercfg" => validate_json(data, ".dockercfg", path, errors),
        "kubernetes.io/dockerconfigjson" => validate_json(data, ".dockerconfigjson", path, errors),
        "kubernetes.io/basic-auth" if !data.has("username") && !data.has("password") => {
            need(&["username", "password"]);
        }
        "kubernetes.io/ssh-auth" if data.is_empty_at("ssh-privatekey") => need(&["ssh-privatekey"]),
        SECRET_TYPE_TLS => need(&["tls.crt", "tls.key"]),
        _ => {}
    }
}

fn validate_json(data: &Value, key: &str, path: &Path<'_>, errors: &mut Errors) {
    let Some(text) = data.opt_text(key) else {
        return errors.required(&path.key(key), "");
    };
    let bytes = STANDARD.decode(text).unwrap_or_default();
    if let Err(error) = serde_json::from_slice::<serde::de::IgnoredAny>(&bytes) {
        errors.invalid(
            &path.key(key),
            "<secret contents redacted>",
            error.to_string(),
        );
    }
}

/// Refuses registry credentials that are valid JSON but neither an object nor null. Release 0.2 accepted those, so an
/// update may keep what the stored Secret `old` has.
fn validate_docker_config_is_object(secret: &Value, old: &Value, errors: &mut Errors) {
    let key = match secret.text("type") {
        "kubernetes.io/dockercfg" => ".dockercfg",
        "kubernetes.io/dockerconfigjson" => ".dockerconfigjson",
        _ => return,
    };
    let text = secret.at("data").text(key);
    if text == old.at("data").text(key) {
        return;
    }
    let bytes = STANDARD.decode(text).unwrap_or_default();
    let found = match bytes.trim_ascii_start().first() {
        Some(b'{' | b'n') | None => return,
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "bool",
        Some(_) => "number",
    };
    // `validate_json` reports text that is not JSON at all.
    if serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_ok() {
        let detail = format!(
            "json: cannot unmarshal {found} into Go value of type map[string]interface {{}}"
        );
        errors.invalid(
            &Path::new("data").key(key),
            "<secret contents redacted>",
            detail,
        );
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::field::errors::testing::{create, update, with};

    fn secret(kind: &str, data: Value) -> Value {
        json!({"metadata": {"name": "a", "namespace": "b"}, "type": kind, "data": data})
    }

    #[test]
    fn string_data_goes_into_data() {
        let mut object = json!({"stringData": {"a": "x"}, "data": {"a": "eQ==", "b": "eQ=="}});
        Secret.default(&mut object);
        assert_eq!(
            object,
            json!({"data": {"a": "eA==", "b": "eQ=="}, "type": "Opaque"})
        );
    }

    #[test]
    fn types_need_their_keys() {
        let cases = [
            (
                secret("kubernetes.io/tls", json!({"tls.crt": ""})),
                vec!["data[tls.key]: Required value"],
            ),
            (
                secret("kubernetes.io/basic-auth", json!({})),
                vec![
                    "data[username]: Required value",
                    "data[password]: Required value",
                ],
            ),
            (
                secret("kubernetes.io/dockerconfigjson", json!({})),
                vec!["data[.dockerconfigjson]: Required value"],
            ),
            (
                secret("kubernetes.io/service-account-token", json!({})),
                vec!["metadata.annotations[kubernetes.io/service-account.name]: Required value"],
            ),
            (secret("mine", json!({})), vec![]),
        ];
        for (object, expected) in cases {
            assert_eq!(create(&Secret, object), expected);
        }
    }

    #[test]
    fn registry_credentials_are_a_json_object_unless_they_are_stored() {
        let list = secret("kubernetes.io/dockercfg", json!({".dockercfg": "W10="}));
        let found = create(&Secret, list.clone()).concat();
        assert!(found.contains("cannot unmarshal array"), "{found}");
        assert_eq!(update(&Secret, list.clone(), list), [""; 0]);
    }

    #[test]
    fn type_is_immutable_and_selectable() {
        let old = secret("a", json!({}));
        let errors = update(&Secret, with(old.clone(), "/type", json!("b")), old.clone());
        assert_eq!(errors, ["type: Invalid value: null: field is immutable"]);
        assert_eq!(Fields::of(&Secret, &old).get("type"), Some("a"));
    }
}
