import hmac
import json
import pathlib
import random
import unittest
from collections import Counter
from datetime import datetime

from writ_agent import Token, WritError
from writ_agent._token import b64, decode

DIR = pathlib.Path(__file__).parents[3] / "testdata/vectors"
FILES = {f.relative_to(DIR).as_posix(): json.loads(f.read_bytes()) for f in sorted(DIR.rglob("*.*")) if f.name != "README.md"}
GOOD = [v for name, all in FILES.items() if name != "caveat-ids.json" for v in all if v["expect"] == "ok"]


def sections(raw):
    """Returns the root's header and caveats, each as its fields and its end. It shares no code with the client."""
    found, fields, at = [], {}, 1
    while raw[at] or fields:
        if not raw[at]:
            found.append((fields, at := at + 1))
            fields = {}
            continue
        n, start = (raw[at + 1], at + 2) if raw[at + 1] < 128 else (raw[at + 1] - 128 + 128 * raw[at + 2], at + 3)
        fields[raw[at]], at = raw[start : start + n], start + n
    return found


def mac(key, data):
    return hmac.digest(key, data, "sha256")


class Tokens(unittest.TestCase):
    def test_vectors(self):
        done = {name: Counter() for name in FILES}
        for name, vectors in FILES.items():
            for v in vectors:
                with self.subTest(file=name, name=v.get("name")):
                    done[name][self.check(v)] += 1
        self.assertEqual(done, json.loads((DIR / "../../sdk/vectors.json").read_bytes()))

    def check(self, v):
        """Checks a vector, and returns its kind in sdk/vectors.json."""
        if "caveat_id" in v:
            return "for dischargers"
        if v["expect"] in ("malformed", "too_large") and v["name"] != "five max-calls":  # only a verifier counts budgets
            self.assertRaisesRegex(WritError, "^" + v["expect"], Token, v["token"])
            return "refused"
        token = Token(v["token"])
        self.assertEqual(token.text(), v["token"])
        whole = token.with_discharges(*v.get("beside", []))
        self.assertEqual(decode(whole.text()), b"".join(map(decode, [v["token"], *v.get("beside", [])])))
        self.assertEqual(bool(whole.missing()), v["expect"] == "discharge_required")
        authentic = self.chain(v) == token.branch
        if v["expect"] == "unknown_key":
            self.assertTrue(token.audience != "corp" or v["no_key"])
            return "without a key"
        self.assertEqual((token.audience, authentic), ("corp", v["expect"] != "bad_signature"))
        if not authentic:
            return "forged"
        if datetime.fromisoformat(v["request"]["now"]).timestamp() * 1000 >= token.not_after_ms:
            self.assertEqual(v["expect"], "expired")
            return "expired"
        return "authentic"

    def chain(self, v):
        """Lets the client append each condition of a vector, and returns the last branch."""
        raw = bytearray(decode(v["token"]))
        (header, end), *caveats = all = sections(bytes(raw))
        discharges = raw[all[-1][1] + 35 :]
        raw[end - 1 - len(header[2]) + 33] = 0  # no caveat counts as issued, so that the client reads each prefix
        signature = mac(mac(b"macaroons-key-generator", bytes.fromhex(v["key"])), header[2])

        def prefix(end):
            return Token("writ_" + b64(raw[:end] + bytes([0, 6, 32]) + signature + discharges))

        points = [prefix(end)]
        for c, end in caveats:
            signature = mac(signature, mac(signature, c[4]) + mac(signature, c[2]) if 4 in c else c[2])
            points.append(prefix(end))
            if 4 not in c and c[2]:  # the client writes neither third-party caveats nor empty ones
                self.assertEqual(points[-2]._append(c[2].decode()).text(), points[-1].text())
        if "branches" in v:
            self.assertEqual([p.branch for p in points], v["branches"])
        return points[-1].branch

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
