"""Checks OCSF events on standard input, or acts as an identity provider with RS256."""
import functools
import json
import sys
import time

import jsonschema
import jwt
from ocsf_json_schema import OcsfJsonSchemaEmbedded, get_ocsf_schema


def validate():
    ocsf = OcsfJsonSchemaEmbedded(get_ocsf_schema(version="1.8.0"))  # the newest in the package

    @functools.cache
    def validator(uid):
        return jsonschema.Draft202012Validator(ocsf.get_class_schema(ocsf.lookup_class_name_from_uid(uid), []))

    for line in sys.stdin:
        event = json.loads(line)
        if "ai_operation" in event["metadata"].get("profiles", []):
            for new_in_1_9 in "ai_agent", "delegation":
                event.pop(new_in_1_9, None)
        validator(event["class_uid"]).validate(event)
        print(event["metadata"]["event_code"])


def provider(key_file):
    """Prints the key set, a token of alice, and an event that ends her sign-in."""
    rsa = jwt.get_algorithm_by_name("RS256")
    with open(key_file) as f:
        key = rsa.prepare_key(f.read())
    now = int(time.time())
    claims = {"iss": "https://idp.example", "aud": "https://writ.example", "iat": now, "jti": "1"}
    event = {
        "sub_id": {"format": "iss_sub", "iss": claims["iss"], "sub": "alice"},
        "events": {"https://schemas.openid.net/secevent/caep/event-type/credential-change": {"change_type": "revoke", "credential_type": "password"}},
    }
    print(json.dumps({"keys": [rsa.to_jwk(key.public_key(), as_dict=True)]}))
    print(jwt.encode(claims | {"sub": "alice", "org": "acme", "act": {"sub": "builder"}, "exp": now + 900}, key, "RS256"))
    print(jwt.encode(claims | event, key, "RS256", {"typ": "secevent+jwt"}))


{"validate": validate, "provider": provider}[sys.argv[1]](*sys.argv[2:])
