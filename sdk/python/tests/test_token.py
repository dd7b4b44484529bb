import hmac
import json
import pathlib
import random
import unittest

from writ_agent import Token, WritError
from writ_agent._token import b64, decode

FILES = sorted((pathlib.Path(__file__).parents[3] / "testdata/vectors").glob("*.json"))
VECTORS = [v for f in FILES if f.name != "caveat-ids.json" for v in json.loads(f.read_bytes())]
GOOD = [v for v in VECTORS if v["expect"] == "ok"]


class Tokens(unittest.TestCase):
    def test_verdicts(self):
        self.assertGreater(len(VECTORS), 190)
        for v in VECTORS:
            with self.subTest(v["name"]):
                # Only a verifier counts budgets.
                if v["expect"] in ("malformed", "too_large") and v["name"] != "five max-calls":
                    self.assertRaisesRegex(WritError, "^" + v["expect"], Token, v["token"])
                    continue
                token = Token(v["token"])
                self.assertEqual(token.text(), v["token"])
                missing = token.with_discharges(*v.get("beside", [])).missing()
                self.assertEqual(bool(missing), v["expect"] == "discharge_required")

    def test_chains(self):
        rebuilt = 0
        for v in GOOD:
            want, raw = Token(v["token"]), decode(v["token"])
            identifier = want._set[0].id
            if want.root().missing() or identifier[33]:  # issued caveats cannot be removed
                continue
            key = hmac.digest(b"macaroons-key-generator", bytes.fromhex(v["key"]), "sha256")
            head = raw[: raw.index(identifier) + len(identifier)]
            bare = Token("writ_" + b64(head + bytes([0, 0, 6, 32]) + hmac.digest(key, identifier, "sha256")))
            self.assertEqual(bare._append(*want.conditions).text(), v["token"], v["name"])
            for i, branch in enumerate(v.get("branches", [])):
                self.assertEqual(bare._append(*want.conditions[:i]).branch, branch)
            rebuilt += 1
        self.assertGreater(rebuilt, 30)

    def test_narrow(self):
        token = Token(GOOD[0]["token"])
        self.assertNotEqual(token.narrow().branch, token.narrow().branch)
        self.assertNotIn("writ_", f"{token} {token!r}")
        self.assertRaisesRegex(WritError, "^malformed", token.narrow, "")
        self.assertRaisesRegex(WritError, "^malformed", token.narrow, label="a b")
        self.assertRaisesRegex(WritError, "^too_large", token.narrow, "a" * 40000)
        self.assertRaisesRegex(WritError, "^too_large", token.narrow, *["action read"] * 64)

    def test_fuzz(self):
        r = random.Random(1)
        for _ in range(5000):
            raw = bytearray(decode(r.choice(GOOD)["token"]))
            at = r.randrange(len(raw))
            raw[at : at + r.choice([0, 1, 1, 999])] = r.randbytes(r.randrange(2))
            try:
                token = Token("writ_" + b64(raw))
                self.assertEqual(token._append("a").conditions, (*token.conditions, "a"))
            except WritError as e:
                self.assertIn(e.code, ("malformed", "too_large"))
