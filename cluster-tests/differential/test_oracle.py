"""Shows that the oracle fails bad downloads and uploads, and excuses only what it should. It needs neither root nor a node."""

import unittest
from collections import Counter
from dataclasses import replace
from unittest.mock import patch

from ..rig.origins import content
from . import download
from .clock import Period, now
from .direct import Response, direct_response
from .download import Download, Ending, Protocol, Request
from .files import Access, File, Uncacheable, Validator, Version
from .history import REQUEST_ID, Exchange, History, NodeEvent
from .oracle import MAX_WAIT_S, Excuse, Finding, Problem, judge, judge_upload
from .settings import MUTABLE_NAME, REMEMBER_S, SETS, Fault, Origin
from .store import Blob, Login, Store
from .store_oracle import PROXY_HEADERS, Call, Connection, Hit, folder_hits, judge_call, judge_hits
from .tokens import Token
from .totals import Totals, judge_run
from .upload import Receipt, Upload

LENGTH = 1000
OWN_NODE = 1
PEER = 2
WITH_LIFETIMES = Origin("test", 0, has_lifetimes=True)
ALICE = Login("ALICE", "secret", "session")
CAROL = Login(token="carol")
CONNECTION = Connection(0, OWN_NODE, "10.0.0.254", 50_000, opened=0)
SAME_PORT = replace(CONNECTION, number=1)
NO_PERMIT = [Finding(Problem.NO_PERMIT)]


class Oracle(unittest.TestCase):
    def setUp(self) -> None:
        self.file = File(Origin("test", 0), 0, [Version(0, LENGTH, Period(0))])
        self.history = History()

    def request(self, **headers: str) -> None:
        self.download = Download(Request(self.file, {REQUEST_ID: "own", **headers}), OWN_NODE, Protocol.HTTP1)

    def respond(self, **headers: str) -> bytes:
        """Delivers the head of the first version for a request with `headers`, and returns the body."""
        response = direct_response(self.file, self.file.versions[0], 0, headers)
        self.download.receive_head(response.status, response.headers)
        return bytes(content(response.body_name, response.span.start, response.span.stop))

    def complete(self, body: bytes) -> list[Finding]:
        self.download.receive_body(body)
        self.download.finish(Ending.COMPLETE)
        return judge(self.download, self.history)

    def excuse_for_cut(self) -> Excuse | None:
        self.download.finish(Ending.CUT)
        (finding,) = judge(self.download, self.history)
        self.assertEqual(finding.problem, Problem.CUT)
        return finding.excuse

    def add_exchange(self, request_id: str, fault: Fault | None, **headers: str) -> None:
        self.history.exchanges[self.file.path].append(Exchange("node", "GET", {REQUEST_ID: request_id, **headers}, fault=fault))

    def test_the_direct_response_passes(self) -> None:
        self.request(range="bytes=-10")
        self.assertEqual(self.complete(self.respond(range="bytes=990-999")), [])

    def test_a_flipped_bit_fails_even_if_the_node_died(self) -> None:
        self.request()
        self.history.node_events.append(NodeEvent(OWN_NODE, Fault.KILL))
        body = bytearray(self.respond())
        body[-1] ^= 1
        self.assertEqual(self.complete(bytes(body)), [Finding(Problem.WRONG_BYTES)])

    def test_another_range_fails(self) -> None:
        self.request(range="bytes=0-9")
        self.assertEqual(self.complete(self.respond(range="bytes=1-10")), [Finding(Problem.WRONG_HEAD)])

    def test_another_users_body_with_the_same_etag_fails(self) -> None:
        self.file.access = Access.PER_USER
        self.file.validator = Validator.NGINX
        self.request(authorization=Token("bob").header())
        self.assertEqual(self.complete(self.respond(authorization=Token("alice").header())), [Finding(Problem.WRONG_BYTES)])

    def test_a_private_body_needs_a_valid_token(self) -> None:
        self.file.access = Access.ALICE
        for token, problem in [(Token("bob"), Problem.WRONG_HEAD), (Token("alice", expires=now() - 10), Problem.EXPIRED_TOKEN)]:
            self.request(authorization=token.header())
            self.assertEqual(self.complete(self.respond(authorization=Token("alice").header())), [Finding(problem)])

    def test_a_short_chunked_body_fails(self) -> None:
        self.file.uncacheable = Uncacheable.CHUNKED
        self.request()
        self.assertEqual(self.complete(self.respond()[:-1]), [Finding(Problem.WRONG_LENGTH)])

    def test_an_old_version_needs_a_lifetime(self) -> None:
        self.file.change(LENGTH)
        self.request()
        self.assertEqual(self.complete(self.respond()), [Finding(Problem.OLD_VERSION)])
        self.file.origin = WITH_LIFETIMES
        self.assertEqual(judge(self.download, self.history), [])

    def test_an_error_of_the_node_fails(self) -> None:
        self.request()
        self.download.receive_head(502, {})
        self.assertEqual(self.complete(b""), [Finding(Problem.ERROR)])

    def test_a_trickle_is_a_long_wait(self) -> None:
        self.request()
        body = self.respond()
        with patch.object(download, "now", return_value=now()) as clock:
            for offset in range(MAX_WAIT_S + 1):
                clock.return_value += 1
                self.download.receive_body(body[offset : offset + 1])
            self.assertEqual(self.complete(body[MAX_WAIT_S + 1 :]), [Finding(Problem.LONG_WAIT)])

    def test_only_the_death_of_the_own_node_excuses_a_cut(self) -> None:
        self.request()
        self.history.node_events += [NodeEvent(PEER, Fault.KILL), NodeEvent(OWN_NODE, Fault.UPGRADE), NodeEvent(OWN_NODE, Fault.FREEZE)]
        self.assertIsNone(self.excuse_for_cut())
        self.history.node_events.append(NodeEvent(OWN_NODE, Fault.KILL))
        self.assertEqual(self.excuse_for_cut(), Excuse.NODE_DIED)

    def test_only_a_fault_of_the_own_first_request_excuses_a_cut(self) -> None:
        self.request()
        self.add_exchange("other", Fault.RESET)
        self.add_exchange("own", None)
        self.add_exchange("own", Fault.RESET)
        self.assertIsNone(self.excuse_for_cut())
        self.request()
        self.add_exchange("own", Fault.RESET)
        self.assertEqual(self.excuse_for_cut(), Excuse.SAME_AS_DIRECT)

    def test_a_change_before_the_request_excuses_no_cut(self) -> None:
        self.file.origin = WITH_LIFETIMES
        self.file.change(LENGTH)
        self.request()
        self.assertIsNone(self.excuse_for_cut())
        self.file.change(LENGTH)
        self.assertEqual(self.excuse_for_cut(), Excuse.CHANGED)

    def test_a_change_before_the_request_excuses_a_cut_if_the_running_response_is_spoiled(self) -> None:
        self.file.origin = WITH_LIFETIMES
        self.add_exchange("other", None)
        self.file.change(LENGTH)
        self.add_exchange("later", Fault.RESET)
        self.request()
        self.respond()
        for fault, excuse in [(None, None), (Fault.EXPIRE, None), (Fault.RESET, Excuse.CHANGED)]:
            self.history.exchanges[self.file.path][0].fault = fault
            self.assertEqual(self.excuse_for_cut(), excuse)

    def test_a_spoiled_response_of_the_old_version_excuses_no_cut_of_the_new_one(self) -> None:
        self.add_exchange("other", Fault.RESET)
        self.file.change(LENGTH)
        self.request()
        response = direct_response(self.file, self.file.versions[1], 0, {})
        self.download.receive_head(response.status, response.headers)
        self.assertIsNone(self.excuse_for_cut())

    def test_an_expired_token_excuses_a_cut_only_with_a_second_fault(self) -> None:
        token = Token("alice").header()
        self.request(authorization=token)
        self.add_exchange("own", None)
        self.add_exchange("own", Fault.EXPIRE, authorization=token)
        self.assertIsNone(self.excuse_for_cut())
        self.add_exchange("other", Fault.RESET)
        self.assertEqual(self.excuse_for_cut(), Excuse.NO_TOKEN_TO_RESUME)

    def test_the_refusal_of_another_request_counts_only_if_it_has_the_same_token(self) -> None:
        token = Token("alice").header()
        self.request(authorization=token)
        self.add_exchange("other", Fault.RESET)
        self.add_exchange("other", Fault.EXPIRE, authorization=Token("bob").header())
        self.assertIsNone(self.excuse_for_cut())
        self.add_exchange("other", Fault.EXPIRE, authorization=token)
        self.assertEqual(self.excuse_for_cut(), Excuse.NO_TOKEN_TO_RESUME)

    def test_a_delay_of_the_own_first_request_excuses_only_a_long_wait(self) -> None:
        token = Token("alice").header()
        for fault in [Fault.STALL, Fault.TRICKLE]:
            self.history = History()
            self.request(authorization=token)
            self.add_exchange("own", fault)
            self.add_exchange("own", Fault.EXPIRE, authorization=token)
            self.assertIsNone(self.excuse_for_cut())
            self.download.receive_head(502, {})
            self.download.longest_wait_s = MAX_WAIT_S + 1
            self.assertEqual(self.complete(b""), [Finding(Problem.ERROR), Finding(Problem.LONG_WAIT, Excuse.SAME_AS_DIRECT)])

    def test_an_error_of_the_own_first_request_excuses_only_that_status(self) -> None:
        self.request()
        error = Exchange("node", "GET", {REQUEST_ID: "own"}, status=503, fault=Fault.ERRORS, is_head_spoiled=True)
        self.history.exchanges[self.file.path].append(error)
        self.assertIsNone(self.excuse_for_cut())
        self.download.longest_wait_s = MAX_WAIT_S + 1
        for status, excuse in [(503, Excuse.SAME_AS_DIRECT), (502, None)]:
            self.download.receive_head(status, {})
            self.assertEqual(self.complete(b""), [Finding(Problem.ERROR, excuse), Finding(Problem.LONG_WAIT)])

    def test_a_stale_response_needs_a_failure_of_the_origin(self) -> None:
        self.file.change(LENGTH)
        for reason, fault in [("origin-error", Fault.ERRORS), ("timeout", Fault.STALL)]:
            self.request()
            body = self.respond()
            self.download.headers["cache-status"] = f"smartswitch; fwd=stale; detail=stale-if-error/{reason}"
            failure = Exchange("node", "GET", {}, Period(0, 0), fault=fault, is_head_spoiled=True)
            self.history.exchanges[self.file.path] = [failure]
            self.assertEqual(self.complete(body), [Finding(Problem.OLD_VERSION)])
            failure.period = self.download.period
            self.assertEqual(judge(self.download, self.history), [])

    def test_a_run_needs_hits_and_faults(self) -> None:
        failures = judge_run(Totals(requests=100), self.history, frozenset(Fault))
        self.assertEqual(failures, ["too few hits", "no fault of the origin", "no fault of a node"])
        self.add_exchange("own", Fault.RESET)
        self.assertEqual(judge_run(Totals(requests=100, hits=20), self.history, frozenset([Fault.RESET])), [])

    def test_a_run_must_spare_the_origin(self) -> None:
        self.history.exchanges[self.file.path] = [Exchange("node", "GET", {}, sent_bytes=LENGTH)] * 3
        failures = judge_run(Totals(requests=1, received_bytes=LENGTH, hits=1), self.history, frozenset())
        self.assertEqual(failures, ["too many requests at the origin", "too many bytes from the origin"])


class UploadOracle(unittest.TestCase):
    def setUp(self) -> None:
        self.upload = Upload("/test/uploads/1", LENGTH, OWN_NODE)
        self.body = bytes(content(self.upload.path, 0, LENGTH))
        self.history = History()

    def receive(self, body: bytes, is_complete: bool) -> None:
        receipt = Receipt(is_complete=is_complete)
        self.upload.receipts.append(receipt)
        self.upload.receive_body(receipt, body)

    def assert_findings(self, *findings: Finding) -> None:
        self.assertEqual(judge_upload(self.upload, self.history), list(findings))

    def test_an_accepted_upload_must_arrive_once(self) -> None:
        self.upload.response = (200, b"")
        self.assert_findings(Finding(Problem.LOST_UPLOAD))
        self.receive(self.body, is_complete=True)
        self.assert_findings()
        self.receive(self.body, is_complete=True)
        self.assert_findings(Finding(Problem.REPEATED_UPLOAD))

    def test_a_refused_upload_may_end_early_but_must_get_its_refusal(self) -> None:
        self.upload.expected_status = 412
        self.receive(self.body[:10], is_complete=False)
        self.upload.response = (412, b"")
        self.assert_findings()
        for response in [(502, b""), (412, b"other")]:
            self.upload.response = response
            self.assert_findings(Finding(Problem.WRONG_HEAD))

    def test_a_wrong_body_fails_even_if_the_node_died(self) -> None:
        self.history.node_events.append(NodeEvent(OWN_NODE, Fault.KILL))
        too_long = bytes(content(self.upload.path, 0, LENGTH + 1))
        for body, is_complete in [(b"GET /test/1 HTTP/1.1", False), (self.body[:-1], True), (too_long, False)]:
            self.upload.receipts.clear()
            self.receive(body, is_complete)
            self.assert_findings(Finding(Problem.WRONG_UPLOAD))

    def test_an_upgrade_excuses_only_an_unsent_upload_on_a_used_connection(self) -> None:
        self.upload.error = "reset"
        self.history.node_events += [NodeEvent(PEER, Fault.KILL), NodeEvent(OWN_NODE, Fault.UPGRADE)]
        self.assert_findings(Finding(Problem.CUT))
        self.upload.is_first_on_connection = False
        self.assert_findings(Finding(Problem.CUT, Excuse.NODE_UPGRADED))
        self.receive(b"", is_complete=False)
        self.assert_findings(Finding(Problem.CUT))

    def test_only_a_freeze_of_the_own_node_excuses_a_long_wait(self) -> None:
        self.upload.wait_s = MAX_WAIT_S + 1
        self.history.node_events.append(NodeEvent(PEER, Fault.FREEZE))
        self.assert_findings(Finding(Problem.LONG_WAIT))
        self.history.node_events.append(NodeEvent(OWN_NODE, Fault.FREEZE))
        self.assert_findings(Finding(Problem.LONG_WAIT, Excuse.NODE_FROZEN))


class StoreOracle(unittest.TestCase):
    def setUp(self) -> None:
        self.store = Store()
        self.calls: list[Call] = []
        self.history = History()
        for number, path in enumerate(["a/0", "a/1", f"a/{MUTABLE_NAME}", "a/kms0", "a/kms1", "ab/0"]):
            folder, name = path.split("/")
            file = File(WITH_LIFETIMES, number, [Version(0, LENGTH, Period(0))])
            self.store.blobs[SETS + path] = Blob(f"{SETS}{folder}/", name, file, "key" if "kms" in name else None)
        for login in (ALICE, CAROL):
            self.store.rights[login] = {f"read {SETS}a/", f"write {SETS}a/", f"versionId {SETS}a/", "key"}

    def call(self, path: str, login: Login = ALICE, on: Connection = CONNECTION, method: str = "GET", **headers: str) -> Call:
        """A path that ends with `?presigned` becomes a presigned URL."""
        target = SETS + path.removesuffix("?presigned")
        if path.endswith("?presigned"):
            target = login.presign(method, target, headers)
        else:
            headers = login.authorize(method, target, headers)
        return Call(on, login, method, target, headers, self.store.lookup(target), self.store.answer(method, target, headers))

    def deliver(self, call: Call, response: Response) -> list[Finding]:
        body = content(response.body_name, response.span.start, response.span.stop) if call.method == "GET" else b""
        call.receive(response.status, response.headers, bytes(body))
        call.period.end = now()
        return judge_call(call, self.calls, self.history)

    def relay(self, call: Call) -> None:
        etag = call.direct.headers.get("etag")
        call.exchanges.append(Exchange("node", call.method, call.headers, status=call.direct.status, validator=etag))
        self.assertEqual(self.deliver(call, call.direct), [])
        self.calls.append(call)

    def hit(self, call: Call) -> list[Finding]:
        return self.deliver(call, call.blob.response(call.blob.file.versions[0], call.headers))

    def test_the_store_checks_the_secret_the_folder_and_the_kms_key(self) -> None:
        self.store.rights[ALICE].remove("key")
        for path in ("a/0", "a/0?presigned", "ab/%2e%2e/a/0"):
            self.assertEqual(self.call(path).direct.status, 200)
            self.assertEqual(self.call(path, replace(ALICE, secret="guess")).direct.status, 403)
        for path in ("ab/0", "a/../ab/0", "a/kms0", "a/0?tagging"):
            self.assertEqual(self.call(path).direct.status, 403)

    def test_a_permit_outlasts_a_revocation_only_for_remember_s(self) -> None:
        self.relay(self.call("a/0"))
        self.store.rights[ALICE].clear()
        call = self.call("a/1")
        self.assertEqual(self.hit(call), [])
        self.assertEqual(folder_hits(call, self.calls), [Hit.SIGNED, Hit.REFUSED])
        self.calls[0].period.end -= REMEMBER_S
        self.calls.append(call)
        self.assertEqual(self.hit(self.call("a/1")), NO_PERMIT)

    def test_a_signed_permit_holds_for_one_connection_and_user(self) -> None:
        self.relay(self.call("a/0"))
        self.assertEqual(self.hit(self.call("a/1", method="HEAD")), [])
        self.assertEqual(self.hit(self.call("a/1", on=SAME_PORT)), NO_PERMIT)
        for login in (replace(ALICE, key_id="BOB"), replace(ALICE, token="other"), CAROL):
            self.assertEqual(self.hit(self.call("a/1", login)), NO_PERMIT)

    def test_a_bearer_permit_holds_for_one_address_and_node(self) -> None:
        self.relay(self.call("a/0", CAROL))
        self.assertEqual(self.hit(self.call("a/1", CAROL, SAME_PORT)), [])
        for connection in (replace(SAME_PORT, address="10.0.0.253"), replace(SAME_PORT, node=PEER)):
            self.assertEqual(self.hit(self.call("a/1", CAROL, connection)), NO_PERMIT)

    def test_a_permit_covers_only_the_immutable_files_of_its_folder_and_kms_key(self) -> None:
        self.relay(self.call("a/0"))
        for path in ("ab/0", f"a/{MUTABLE_NAME}", "a/kms1"):
            self.assertEqual(self.hit(self.call(path)), NO_PERMIT)
        self.relay(self.call("a/kms0"))
        self.assertEqual(self.hit(self.call("a/kms1")), [])

    def test_some_requests_neither_give_nor_use_a_permit(self) -> None:
        paths = ["a/0?presigned", "a/0?versionId=0", "a/../a/0", "a/%2E%2e/a/0", "a/..%2Fa/0"]
        for path, headers in [(path, {}) for path in paths] + [("a/0", {name: "proxy"}) for name in PROXY_HEADERS]:
            self.calls.clear()
            self.relay(self.call(path, **headers))
            self.assertEqual(self.hit(self.call("a/1")), NO_PERMIT)
            self.calls.clear()
            self.relay(self.call("a/1"))
            self.assertEqual(self.hit(self.call(path, **headers)), NO_PERMIT)

    def test_a_head_a_refusal_and_a_304_with_kms_give_no_permit(self) -> None:
        self.relay(self.call("a/0", method="HEAD"))
        self.relay(self.call("a/0", replace(ALICE, secret="guess")))
        self.relay(self.call("a/kms0", **{"if-none-match": self.call("a/kms0").direct.headers["etag"]}))
        for path in ("a/1", "a/kms1"):
            self.assertEqual(self.hit(self.call(path)), NO_PERMIT)

    def test_a_permit_excuses_neither_wrong_bytes_nor_an_ignored_refusal(self) -> None:
        self.relay(self.call("a/0"))
        call = self.call("a/1")
        self.assertEqual(self.deliver(call, replace(call.direct, body_name="other")), [Finding(Problem.NOT_DIRECT)])
        self.store.rights[ALICE].clear()
        call = self.call("a/1")
        call.exchanges.append(Exchange("node", "GET", call.headers, status=403))
        self.assertEqual(self.hit(call), [Finding(Problem.NOT_DIRECT)])

    def test_a_write_ends_the_old_version_only_at_its_own_node(self) -> None:
        self.relay(self.call("a/0"))
        for node, findings in [(PEER, []), (OWN_NODE, [Finding(Problem.OLD_VERSION)])]:
            write = self.call("a/1", on=replace(SAME_PORT, node=node), method="PUT")
            write.blob.file.change(LENGTH)
            self.relay(write)
            self.assertEqual(self.hit(self.call("a/1")), findings)
        call = self.call("a/0", range="bytes=0-9")
        self.assertEqual(self.hit(call), [])
        self.assertEqual(folder_hits(call, self.calls), [Hit.SIGNED, Hit.AFTER_WRITE])

    def test_the_permit_of_a_url_covers_only_the_allowed_version(self) -> None:
        self.store.lookup(f"{SETS}a/0").file.change(LENGTH)
        for path, findings in [("a/0?versionId=0", []), ("a/../a/0", NO_PERMIT)]:
            self.relay(self.call(path, CAROL))
            self.assertEqual(self.hit(self.call(path, CAROL)), findings)

    def test_a_run_needs_each_kind_of_hit(self) -> None:
        self.assertEqual(len(judge_hits(Counter())), len(Hit))
        self.assertEqual(judge_hits(Counter(Hit)), [])


if __name__ == "__main__":
    unittest.main()
