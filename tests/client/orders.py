"""Judging orders and running scripts: sections 11 and 14 of docs/protocol.md."""

import base64
import getpass
import hashlib
import os
import selectors
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

import wire
from wire import DAY, DIGEST, ID, MINUTE, NONCE, POSITIVE, TIME, ListOf, require

JOB_KINDS = "exec restart restart-service install-updates update-agent install-runtime delete-stack-data".split()
STATE_KINDS = ("ssh-key", "stack")
NODE_KINDS = {*JOB_KINDS, *STATE_KINDS, "exec-stop", "rename", "clone-decision", "remove-identity"}
OTHER_KINDS = {"admit", "join-token", "release-lapse"}
ALLOWED_KINDS = ["exec"]  # This node's own policy: these need one owner, and all others are forbidden.
MEMORY_SIZE = 1024
MOST_JOBS = 8
OUTPUT_PART = 16384

ASSERTION = {"authenticatorData": str, "clientDataJson": str, "signature": str}
SIGNATURE = {"owner": ID, "key": DIGEST, "signature?": str, "assertion?": ASSERTION}
ORDER = {"intentJson": str, "body": str, "signatures": ListOf(SIGNATURE, 1, 2)}
INTENT = {
    "kind": NODE_KINDS | OTHER_KINDS,
    "fleet": DIGEST,
    "owner": ID,
    "nodes": ListOf(ID, 1, 512),
    "bodySha256": DIGEST,
    "issuedAt": TIME,
}
ONE_TIME_INTENT = {**INTENT, "notAfter": TIME, "nonce": NONCE}
STATE_INTENT = {**INTENT, "subject?": str, "revision?": POSITIVE}
EXEC = {"interpreter": {"sh", "bash", "python3"}, "script": str, "timeoutSeconds": range(1, 1801), "account?": str}


class Refused(Exception):
    def __init__(self, code):
        super().__init__(code)
        self.code = code


def check(condition, code):
    if not condition:
        raise Refused(code)


@contextmanager
def refusing_with(code):
    try:
        yield
    except ValueError as error:
        raise Refused(code) from error


def judge(order, trust, memory, running_jobs):
    """Return the body of an `exec` that may run, or raise Refused. The numbers are those of "What to verify".

    This updates `memory`. Store it afterwards in either case, and before the script runs.
    """
    with refusing_with("malformed"):
        intent = parse_intent(order)  # 1
    kind = intent["kind"]
    check(kind in NODE_KINDS, "kind_elsewhere")  # 2
    policy = trust.roster.content["policy"]
    rule = policy.get(kind, policy.get("default", "forbid"))
    if rule not in ("allow", "two-owners") or kind not in ALLOWED_KINDS:  # 3
        with suppress(Refused):  # Only a correctly signed order may take up memory.
            check_signers(order, intent, trust)
            if "nonce" in intent:
                remember(memory, intent, "kind_forbidden")
        raise Refused("kind_forbidden")
    check(rule != "two-owners" or len({entry["owner"] for entry in order["signatures"]}) == 2, "second_owner_needed")  # 4
    check_signers(order, intent, trust)  # 5 to 11
    now = check_time(intent, trust, memory)  # 12 to 15
    check(wire.digest(order["body"].encode()) == intent["bodySha256"], "body_mismatch")  # 16
    with refusing_with("malformed"):
        body = parse_exec(order["body"])  # 17; 18 is for other kinds

    memory["nonces"] = {nonce: entry for nonce, entry in memory["nonces"].items() if entry["notAfter"] >= now}
    memory["now"] = now  # It must not fall, or a nonce that was just forgotten would work again.
    possible = running_jobs < MOST_JOBS and body.get("account", "root") in ("root", getpass.getuser()) and shutil.which(body["interpreter"])
    remember(memory, intent, "already_done" if possible else "not_possible")  # 19
    check(possible, "not_possible")
    return body


def parse_intent(order):
    wire.conform(order, ORDER, "order")
    require(all(("signature" in entry) != ("assertion" in entry) for entry in order["signatures"]), "needs a signature or an assertion")
    text = order["intentJson"].encode()
    one_time = wire.parse_json(text).get("kind") not in STATE_KINDS
    intent = wire.parse_as(text, ONE_TIME_INTENT if one_time else STATE_INTENT, "intent", 24576)
    require(intent["nodes"] == sorted(set(intent["nodes"])), "the nodes are not ascending")
    issued = wire.parse_time(intent["issuedAt"])
    require(not one_time or 0 < wire.parse_time(intent["notAfter"]) - issued <= DAY, "bad lifetime")
    return intent


def parse_exec(text):
    body = wire.parse_as(text.encode(), EXEC, "body", 32768)
    script = wire.unb64(body["script"])
    require(1 <= len(script) <= 16384 and "\0" not in script.decode(), "bad script")
    return body


def check_signers(order, intent, trust):
    roster, entries = trust.roster.content, order["signatures"]
    owners = {owner["id"]: owner for owner in roster["owners"]}
    signers = {entry["owner"] for entry in entries}
    check(intent["fleet"] == trust.fleet, "other_fleet")
    check(trust.node_id in intent["nodes"], "not_named")
    check(intent["owner"] in signers and signers <= owners.keys(), "owner_unknown")
    check(all(owners[signer]["role"] == "owner" for signer in signers), "not_an_owner")
    keys = [find_key(owners[entry["owner"]], entry) for entry in entries]
    page_kinds = set(roster.get("pageKinds", [])) - {"update-agent"}
    if "remove-identity" not in page_kinds:
        page_kinds.discard("clone-decision")
    check(intent["kind"] in page_kinds or not any("assertion" in entry for entry in entries), "page_not_allowed")
    text = order["intentJson"].encode()
    with refusing_with("signature_invalid"):
        for entry, key in zip(entries, keys):
            if "assertion" in entry:
                verify_assertion(entry["assertion"], key, text, roster.get("pageOrigin"))
            else:
                require(wire.verifies_p1363(key, wire.unb64(entry["signature"]), b"lucia-intent-v1\n" + text), "bad signature")


def find_key(owner, entry):
    use = "intent-passkey" if "assertion" in entry else "owner-key"
    for listed in owner["keys"]:
        key = wire.load_public_key(listed["publicKeyPem"])
        if listed["use"] == use and wire.fingerprint(key) == entry["key"]:
            return key
    raise Refused("key_unknown")


def verify_assertion(assertion, key, intent_text, origin):
    def sha256(data):
        return hashlib.sha256(data).digest()

    client_text, data = assertion["clientDataJson"].encode(), wire.unb64(assertion["authenticatorData"])
    client = wire.parse_as(client_text, dict, "clientDataJson", 4096)
    require(client.get("type") == "webauthn.get" and origin and client.get("origin") == origin, "wrong type or origin")
    require(client.get("crossOrigin") is not True and "topOrigin" not in client, "signed in a frame")
    challenge = base64.urlsafe_b64encode(sha256(b"lucia-intent-passkey-v1\n" + intent_text)).decode().rstrip("=")
    require(client.get("challenge") == challenge, "signed for another order")
    require(len(data) == 37 and data[:32] == sha256((urlsplit(origin).hostname or "").encode()), "signed for another host")
    require(data[32] & (0x01 | 0x04 | 0x40 | 0x80) == 0x01 | 0x04, "wrong flags")
    require(wire.verifies_der(key, wire.unb64(assertion["signature"]), data + sha256(client_text)), "bad signature")


def check_time(intent, trust, memory):
    now = trust.worker_time()
    check(now is not None, "no_freshness")
    held, current = trust.versions(), trust.freshness.content
    check(held["bundleVersion"] >= current["bundleVersion"], "bundle_behind")
    check(held["rosterVersion"] >= current["rosterVersion"], "roster_behind")
    now = max(now, memory["now"])
    check(wire.parse_time(intent["issuedAt"]) <= now + 5 * MINUTE, "not_yet")
    check(wire.parse_time(intent["notAfter"]) >= now, "expired")
    return now


def remember(memory, intent, code_next_time):
    """Record a one-time order, or refuse it if it is known."""
    if known := memory["nonces"].get(intent["nonce"]):
        raise Refused(known["code"])
    check(len(memory["nonces"]) < MEMORY_SIZE, "memory_full")
    memory["nonces"][intent["nonce"]] = {"notAfter": wire.parse_time(intent["notAfter"]), "code": code_next_time}


class Output:
    """The first and last 16 KiB of a stream."""

    def __init__(self):
        self.head = self.tail = b""
        self.total = 0

    def add(self, data):
        room = OUTPUT_PART - len(self.head)
        self.head += data[:room]
        self.tail = (self.tail + data[room:])[-OUTPUT_PART:]
        self.total += len(data)

    def report(self):
        return {"head": wire.b64(self.head), "omittedBytes": self.total - len(self.head) - len(self.tail), "tail": wire.b64(self.tail)}


def result(order_id, summary, output=None):
    return {"order": order_id, "summary": {**summary, "endedAt": wire.format_time(time.time())}, "output": (output or Output()).report()}


def run_script(order_id, body, stop):
    """Run an `exec` until it ends, its time is up or the event `stop` is set. Return its result."""
    summary, output = {"startedAt": wire.format_time(time.time())}, Output()
    deadline = wire.monotonic() + body["timeoutSeconds"]
    with tempfile.NamedTemporaryFile() as script, selectors.DefaultSelector() as selector:
        script.write(wire.unb64(body["script"]))
        script.flush()
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen([body["interpreter"], script.name], cwd="/", start_new_session=True, **streams) as process:
            selector.register(process.stdout, selectors.EVENT_READ)
            while True:
                exited = process.poll() is not None
                data = os.read(process.stdout.fileno(), 65536) if selector.select(0.1) else b""
                output.add(data)
                if exited and not data:
                    code = process.returncode
                    summary |= {"end": "done", "exitCode": code} if code >= 0 else {"end": "killed", "signal": -code}
                    break
                if stop.is_set() or wire.monotonic() > deadline:
                    summary["end"] = "stopped" if stop.is_set() else "timed-out"
                    with suppress(ProcessLookupError):
                        os.killpg(process.pid, signal.SIGKILL)
                    break
                if not data:
                    time.sleep(0.05)  # A closed pipe is always ready.
    return result(order_id, summary, output)
