"""Keeps the requests that schemathesis makes up inside the test's own cluster."""

import os

import schemathesis


@schemathesis.hook
def before_call(context, case, kwargs):
    # A control node connects to these.
    if isinstance(case.body, dict):
        for field in ("client_url", "peer_url"):
            if isinstance(case.body.get(field), str):
                case.body[field] = os.environ["OWN_URL"]
    # For a date-time that may be null, schemathesis draws an empty string, and takes it for valid.
    if case.path.endswith(("/heartbeat", "/roster")) and case.meta.generation.mode.is_positive and isinstance(case.body, dict):
        for record in [*(case.body.get("collections") or {}).get("records", []), *case.body.get("certificates", [])]:
            for field in ("purge_at", "warn_at"):
                if record.get(field) == "":
                    record[field] = "2030-01-01T00:00:00Z"
    # OpenAPI can't say that one of two query parameters is required.
    if (case.method.upper(), case.path) == ("GET", "/v1/route") and not {"key", "partition"} & set(case.query or {}):
        case.query = {**(case.query or {}), "key": "k"}
    # Nor that `wait_ms` needs `from`.
    if case.path == "/v1/watch" and "wait_ms" in (case.query or {}) and case.meta.generation.mode.is_positive:
        case.query = {**case.query, "from": case.query.get("from") or 1}
    # The test needs this token.
    if case.path == "/v1/tokens/{id}" and case.path_parameters.get("id") == "admin":
        case.path_parameters["id"] = "other"
