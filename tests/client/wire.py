"""Encoding, keys and signed calls: sections 2 to 5 and 16 of docs/protocol.md."""

import base64
import hashlib
import http.client
import json
import math
import random
import re
import socket
import ssl
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timezone
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils

MINUTE, HOUR, DAY = 60, 3600, 86400
ECDSA = ec.ECDSA(hashes.SHA256())
DER, PEM = serialization.Encoding.DER, serialization.Encoding.PEM
SPKI = serialization.PublicFormat.SubjectPublicKeyInfo
TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


def require(condition, problem):
    """Everything that fails a check in this client raises ValueError."""
    if not condition:
        raise ValueError(problem)


# Encoding (section 2)


def digest(data):
    return hashlib.sha256(data).hexdigest()


def b64(data):
    return base64.b64encode(data).decode()


def unb64(text):
    data = base64.b64decode(text, validate=True)
    require(b64(data) == text, "base64 is not canonical")
    return data


def format_time(seconds):
    return time.strftime(TIME_FORMAT, time.gmtime(seconds))


def parse_time(text):
    seconds = datetime.strptime(text, TIME_FORMAT).replace(tzinfo=timezone.utc).timestamp()
    require(format_time(seconds) == text, "time is not canonical")
    return seconds


def monotonic():
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def parse_json(data):
    """Parse bytes as one strict JSON object."""

    def unique(pairs):
        require(len(dict(pairs)) == len(pairs), "duplicate member")
        return dict(pairs)

    def integer(text):
        require(text != "-0" and abs(int(text)) <= 2**53, "bad integer")
        return int(text)

    def check(value, depth):
        if isinstance(value, (dict, list)):
            require(depth <= 24, "too deep")
            for item in [*value, *value.values()] if isinstance(value, dict) else value:
                check(item, depth + 1)
        elif isinstance(value, str):
            require(not re.search("[\0-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]", value), "forbidden character")
        elif isinstance(value, float):
            require(math.isfinite(value) and str(value) != "-0.0", "bad number")

    try:
        document = json.loads(data.decode(), object_pairs_hook=unique, parse_int=integer)
    except RecursionError:
        raise ValueError("too deep") from None
    require(isinstance(document, dict), "not an object")
    check(document, 1)
    return document


# A form describes a JSON value. It is a type, a range of integers, a set of strings, a regular expression, a ListOf, or a dict of
# members in which "?" marks the optional ones, as in the document's tables.


@dataclass
class ListOf:
    item: object
    least: int
    most: int


DIGEST = re.compile("[0-9a-f]{64}")
ID = re.compile("[0-9a-f]{32}")
NONCE = re.compile("[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
NATURAL, POSITIVE = range(2**53 + 1), range(1, 2**53 + 1)


def conform(value, form, name):
    """Return the value if it has the form. Unknown members are errors."""
    match form:
        case dict():
            members = {key.rstrip("?"): inner for key, inner in form.items()}
            required = {key for key in form if not key.endswith("?")}
            require(type(value) is dict, f"{name} is not an object")
            require(value.keys() <= members.keys(), f"{name} has unknown members: {value.keys() - members.keys()}")
            require(required <= value.keys(), f"{name} lacks members: {required - value.keys()}")
            for key, member in value.items():
                conform(member, members[key], f"{name}.{key}")
        case ListOf(item, least, most):
            require(type(value) is list and least <= len(value) <= most, f"{name} is not a list of {least} to {most}")
            for member in value:
                conform(member, item, f"{name}[]")
        case range():
            require(type(value) is int and value in form, f"{name} is out of range")
        case set():
            require(type(value) is str and value in form, f"{name} is not one of {form}")
        case re.Pattern():
            require(type(value) is str and form.fullmatch(value), f"{name} has the wrong form")
        case _:
            require(isinstance(value, form), f"{name} has the wrong type")
    return value


def parse_as(data, form, name, limit):
    require(len(data) <= limit, f"{name} is too large")
    return conform(parse_json(data), form, name)


# Keys and signatures (section 4)


def load_public_key(pem):
    key = serialization.load_pem_public_key(pem.encode())
    require(isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name == "secp256r1", "not a P-256 key")
    return key


def fingerprint(public_key):
    return digest(public_key.public_bytes(DER, SPKI))


def node_id(public_key):
    return fingerprint(public_key)[:32]


def sign_p1363(key, message):
    r, s = utils.decode_dss_signature(key.sign(message, ECDSA))
    return r.to_bytes(32, "big") + s.to_bytes(32, "big")


def verifies_der(public_key, signature, message):
    try:
        public_key.verify(signature, message, ECDSA)
    except InvalidSignature:
        return False
    return True


def verifies_p1363(public_key, signature, message):
    r, s = int.from_bytes(signature[:32], "big"), int.from_bytes(signature[32:], "big")
    return len(signature) == 64 and verifies_der(public_key, utils.encode_dss_signature(r, s), message)


# Errors (section 16)

WAIT_FOR_A_PERSON = """admission_closed managed_device verification_code_collision not_approved approval_mismatch grant_consumed
    not_granted enrollment_mismatch enrollment_expired not_managed registry_full node_enrollment_failed join_token_refused""".split()
FIX_THE_CLIENT = """invalid_body invalid_request bad_key not_found method_not_allowed request_reused invalid_transition body_too_large
    unsupported_content headers_too_large""".split()
PAUSES = {
    **dict.fromkeys(WAIT_FOR_A_PERSON, (5, MINUTE)),
    **dict.fromkeys(FIX_THE_CLIENT, (30, 15 * MINUTE)),
    "node_identity_invalid": (30, HOUR),
}


class CallError(Exception):
    """A call failed. The code is None unless the controller itself refused it."""

    def __init__(self, message, code=None, retry_after=0):
        super().__init__(message)
        self.code = code
        self.retry_after = retry_after


class Backoff:
    """The growing, random pauses between attempts."""

    def __init__(self):
        self.failures = 0

    def reset(self):
        self.failures = 0

    def pause(self, error):
        least, most = PAUSES.get(getattr(error, "code", None), (2, 30))
        self.failures = min(self.failures + 1, 10)
        return max(random.uniform(least, min(most, least * 2**self.failures)), getattr(error, "retry_after", 0))


# HTTP, challenges and proofs (sections 3 and 5)

CHALLENGE = {"challengeId": str, "nonce": NONCE, "expiresAt": TIME, "serverTime?": TIME}
SPACING = {"heartbeat": 0.2, "requests": 0.5, "results": 0.334}


@dataclass
class Answer:
    status: int
    headers: http.client.HTTPMessage
    body: dict


class Controller:
    """Makes signed calls. Threads may share it: each has its own challenge, and each request its own connection."""

    def __init__(self, url, address, root_pem, key):
        self.url = urlsplit(url)
        self.address = address
        self.tls = ssl.create_default_context(cadata=root_pem)
        self.key = key
        self.node_id = node_id(key.public_key())
        self.local = threading.local()
        self.last_call = {}

    def discover(self, **members):
        public_key = self.key.public_key().public_bytes(PEM, SPKI).decode()
        self.local.challenge = None  # One from the node's scope is of no use here.
        try:
            return self._signed(
                "/api/boot/challenge",
                {"purpose": "discover", **members},
                lambda proof: self._request("/api/boot/discover", {"publicKeyPem": public_key, **proof}),
            )
        except CallError:
            self.local.challenge = None  # That of a rejected discover has the boot scope.
            raise

    def device_call(self, name, **members):
        """Make a call that needs only a discovered key."""
        base = f"/api/boot/devices/{self.node_id}"
        path = base if name == "device-state" else f"{base}/{name}"

        def send(proof):
            if name in ("device-state", "installation"):
                return self._request(path, headers={"X-Lucia-Node-Proof": b64(json.dumps({"proof": proof}).encode())})
            return self._request(path, {"proof": proof})

        return self._signed(f"{base}/challenge", {"purpose": name, **members}, send)

    def node_call(self, name, chain_pem, **members):
        """Make a call that needs a certificate. For `results`, the members are those of its body."""
        base = f"/api/nodes/{self.node_id}"
        request, report = {"certificatePem": chain_pem}, {"purpose": name, **members}
        if name == "results":
            request["body"] = json.dumps(members)
            report = {"purpose": "request-result", "bodySha256": digest(request["body"].encode())}
        with self._spaced(name):
            return self._signed(f"{base}/challenge", report, lambda proof: self._request(f"{base}/{name}", {**request, "proof": proof}))

    @contextmanager
    def _spaced(self, name):
        time.sleep(max(0, self.last_call.get(name, 0) + SPACING.get(name, 0) - monotonic()))
        try:
            yield
        finally:
            self.last_call[name] = monotonic()

    def _signed(self, challenge_path, report, send):
        try:
            return send(self._prove(challenge_path, report))
        except CallError as error:
            if error.code != "challenge_refused":
                raise
        return send(self._prove(challenge_path, report))

    def _prove(self, challenge_path, report):
        challenge, self.local.challenge = getattr(self.local, "challenge", None), None
        if not challenge or monotonic() - self.local.received > 110:
            challenge = conform(self._request(challenge_path).body, CHALLENGE, "challenge")
        report_json = json.dumps({"nodeId": self.node_id, **report})
        message = "\n".join(["lucia-discovery-v1", challenge["challengeId"], challenge["nonce"], report_json])
        signature = sign_p1363(self.key, message.encode())
        return {"challengeId": challenge["challengeId"], "reportJson": report_json, "signature": b64(signature)}

    def _request(self, path, body=None, headers=None):
        try:
            answer = self._exchange(path, body, headers or {})
            if encoded := answer.headers.get("Lucia-Challenge"):
                challenge = parse_as(base64.urlsafe_b64decode(encoded + "=="), CHALLENGE, "challenge", 1024)
                self.local.challenge, self.local.received = challenge, monotonic()
            if answer.status in (200, 202):
                return answer
            error = conform(answer.body.get("error"), {"code": str, "message": str, "type?": str}, "error")
            retry_after = int(answer.headers.get("Retry-After", 0))
        except (OSError, http.client.HTTPException, ValueError) as problem:
            raise CallError(f"{path}: {problem!r}") from problem
        raise CallError(f"{path}: {error['code']}: {error['message']}", error["code"], retry_after)

    def _exchange(self, path, body, headers):
        port = self.url.port or 443
        with socket.create_connection((self.address, port), timeout=60) as plain:
            with self.tls.wrap_socket(plain, server_hostname=self.url.hostname) as secure:
                connection = http.client.HTTPConnection(self.url.hostname, port)
                connection.sock = secure
                if body is None:
                    connection.request("GET", path, headers=headers)
                else:
                    connection.request("POST", path, json.dumps(body).encode(), {"Content-Type": "application/json", **headers})
                with connection.getresponse() as response:
                    data = response.read(65537)
        require(len(data) <= 65536, "the answer is too large")
        return Answer(response.status, response.headers, parse_json(data))
