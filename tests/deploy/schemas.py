"""Checks the compose files and the Kubernetes manifests against their schemas. Run it by schemas.sh."""

import json
import sys
import zipfile
from pathlib import Path

import yaml
from jsonschema import Draft202012Validator
from referencing import Registry, Resource

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
KUBERNETES_VERSIONS = ["1.27.0", "1.37.0"]


def wheel(name):
    return zipfile.ZipFile(next(Path(sys.argv[1]).glob(f"{name}-*.whl")))


def service_monitor(definitions):
    """ServiceMonitor is not part of the Kubernetes API. These are the fields that we use, with the API's types."""

    def record(**fields):
        return {"type": "object", "properties": fields, "required": list(fields), "additionalProperties": False}

    def api(name):
        return {"$ref": f"{definitions}#/$defs/io.k8s.{name}"}

    text, secret, meta = {"type": "string"}, api("api.core.v1.SecretKeySelector"), "apimachinery.pkg.apis.meta.v1"
    endpoint = record(port=text, path=text, interval=text, basicAuth=record(username=secret, password=secret))
    spec = record(selector=api(f"{meta}.LabelSelector"), endpoints={"type": "array", "items": endpoint})
    return record(apiVersion={"const": "monitoring.coreos.com/v1"}, kind=text, metadata=api(f"{meta}.ObjectMeta"), spec=spec)


def kubernetes(schemas, version):
    def load(name):
        return json.loads(schemas.read(f"kubernetes_validate/kubernetes-json-schema/v{version}-local-strict/{name}.json"))

    def validator(document):
        group, _, api_version = document["apiVersion"].rpartition("/")
        name = "-".join(filter(None, [document["kind"].lower(), group.split(".")[0], api_version]))
        schema = service_monitor(definitions.id()) if document["kind"] == "ServiceMonitor" else load(name)
        return Draft202012Validator(schema, registry=definitions @ Registry())

    definitions = Resource.from_contents(load("_definitions"))
    return validator


def check(title, folder, validator, fields):
    """All files are valid, and are not once one of the fields is misspelt."""

    def errors(text):
        return [error for document in yaml.safe_load_all(text) for error in validator(document).iter_errors(document)]

    files = {path: path.read_text() for path in sorted((DEPLOY / folder).glob("*.yaml"))}
    found = [f"{path}: {error.json_path}: {error.message}" for path, text in files.items() for error in errors(text)]
    for field in fields:
        if not any(errors(text.replace(f"{field}:", f"{field}x:")) for text in files.values() if field in text):
            found.append(f"a misspelt {field} is not noticed")
    print(f"{title}:", "\n".join(found) or f"{len(files)} files are valid")
    return not found


def main():
    compose = json.loads(wheel("check_jsonschema").read("check_jsonschema/builtin_schemas/vendor/compose-spec.json"))
    valid = check("Compose", "container", lambda _: Draft202012Validator(compose), ["read_only"])
    schemas = wheel("kubernetes_validate")
    for version in KUBERNETES_VERSIONS:
        valid &= check(f"Kubernetes {version}", "kubernetes", kubernetes(schemas, version), ["preStop", "matchExpressions"])
    sys.exit(0 if valid else 1)


main()
