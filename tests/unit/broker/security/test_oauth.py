"""Tokens from Kubernetes, Keycloak and other issuers, and tokens that must be rejected."""

import base64
import json
from typing import Any
from urllib.parse import urlencode

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.security.tokens import (
    AUDIENCE,
    CLAIMS,
    EC_KEY,
    ED_KEY,
    ISSUER,
    KEY_SET,
    NAME,
    NOW,
    RSA_KEY,
    token,
)

from strandline_broker.security.exchange import Failure, Success
from strandline_broker.security.oauth import (
    JWT_BEARER,
    OAuthExchange,
    TokenRejected,
    Verifier,
    handle_token_request,
    parse_keys,
)
from strandline_broker.security.session import SaslSession, SessionState, TokenResult

STRANGER = rsa.generate_private_key(65537, 2048)


def verifier(**settings: Any) -> Verifier:
    return Verifier(ISSUER, AUDIENCE, parse_keys(KEY_SET), **settings)


VERIFIER = verifier()


def first(text: str, identity: str = "", more: str = "") -> bytes:
    return f"n,{identity and 'a=' + identity},\x01auth=Bearer {text}\x01{more}\x01".encode()


@pytest.mark.parametrize(
    ("key", "algorithm", "kid"), [(RSA_KEY, "RS256", "rsa"), (EC_KEY, "ES256", "ec"), (ED_KEY, "EdDSA", "ed")]
)
def test_a_token_identifies_its_service_account(key: Any, algorithm: str, kid: str) -> None:
    found = verifier().verify(token(key=key, algorithm=algorithm, kid=kid), NOW)
    assert found == (NAME, NOW + 600)


def test_another_claim_may_name_the_user() -> None:
    found = verifier(name_claim="preferred_username").verify(token(preferred_username="alice"), NOW)
    assert found.name == "alice"


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"aud": "https://kubernetes.default.svc.cluster.local"}, "not for this cluster"),
        ({"aud": ["strandline:shop/other"]}, "not for this cluster"),
        ({"aud": None}, "not for this cluster"),
        ({"iss": "https://elsewhere.example"}, "not from"),
        ({"iss": None}, "not for this cluster|not from"),
        ({"exp": NOW - 31}, "expired 31 s ago"),
        ({"exp": None}, "no expiry"),
        ({"exp": "soon"}, "not a valid timestamp"),
        ({"exp": True}, "not a valid timestamp"),
        ({"nbf": NOW + 100}, "not valid for another 100 s"),
        ({"sub": None}, "not a valid name"),
        ({"sub": "__admin"}, "is reserved"),
        ({"sub": ""}, "not a valid name"),
        ({"sub": 7}, "no name|cannot be used"),
        ({"sub": "a\nb"}, "not a valid name"),
        ({"sub": "x" * 600}, "more than 512 bytes"),
    ],
)
def test_invalid_claims_are_rejected(claims: dict[str, Any], reason: str) -> None:
    with pytest.raises(TokenRejected, match=reason):
        verifier().verify(token(**claims), NOW)


def test_clocks_may_differ_a_little() -> None:
    assert verifier().verify(token(exp=NOW - 10, nbf=NOW + 10), NOW).name == NAME


def test_an_unknown_signing_key_is_rejected() -> None:
    missing = []
    checks = verifier(on_unknown_key=lambda: missing.append(1))
    with pytest.raises(TokenRejected, match="cannot be used"):
        checks.verify(token(key=STRANGER), NOW)
    assert not missing
    with pytest.raises(TokenRejected, match="does not publish"):
        checks.verify(token(key=STRANGER, kid="new"), NOW)
    assert missing, "the issuer may have made a new key"


def test_a_token_cannot_choose_how_it_is_checked() -> None:
    none = token().split(".")
    header = base64.urlsafe_b64encode(b'{"alg":"none","kid":"rsa"}').rstrip(b"=").decode()
    modulus = jwt.PyJWK({"kty": "oct", "k": KEY_SET["keys"][0]["n"]})
    for forged in (f"{header}.{none[1]}.", jwt.encode(CLAIMS, modulus, "HS256", headers={"kid": "rsa"})):
        with pytest.raises(TokenRejected, match="not an accepted algorithm"):
            VERIFIER.verify(forged, NOW)


def test_only_keys_for_signatures_are_used() -> None:
    found = parse_keys(
        {
            "keys": [
                *KEY_SET["keys"],
                {"kty": "oct", "k": "c2VjcmV0", "kid": "shared"},
                {"kty": "new", "kid": "x"},
                "?",
            ]
        }
    )
    assert set(found) == {"rsa", "ec", "ed"}
    for document in (None, [], {}, {"keys": {}}, {"keys": []}, {"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}):
        with pytest.raises(ValueError, match="JWK set"):
            parse_keys(document)


@given(st.binary(max_size=200) | st.text(max_size=200).map(first))
def test_nothing_that_a_client_sends_raises(message: bytes) -> None:
    assert isinstance(OAuthExchange(verifier(), lambda: NOW).step(message), Failure)


class TestExchange:
    @pytest.mark.parametrize("more", ["", "traceId=7\x01"])
    @pytest.mark.parametrize("identity", ["", NAME])
    def test_a_login(self, identity: str, more: str) -> None:
        outcome = OAuthExchange(verifier(), lambda: NOW).step(first(token(), identity, more))
        assert outcome == Success(NAME, lifetime_s=600)

    def test_a_refusal_says_why(self) -> None:
        failure = OAuthExchange(verifier(), lambda: NOW).step(first(token(aud="other")))
        assert isinstance(failure, Failure)
        assert failure.message is not None
        assert AUDIENCE in failure.message

    def test_nobody_is_somebody_else(self) -> None:
        outcome = OAuthExchange(verifier(), lambda: NOW).step(first(token(), "admin"))
        assert isinstance(outcome, Failure)


def test_the_session_ends_with_the_token() -> None:
    machine = SaslSession(("OAUTHBEARER",), lambda _: OAuthExchange(verifier(), lambda: NOW))
    machine.handshake("OAUTHBEARER", version=1, now=100.0)
    answer = machine.token(first(token()), now=100.0)
    assert isinstance(answer, TokenResult)
    assert answer.session_lifetime_ms == 600_000
    assert not machine.never_expires
    assert not machine.expired(699.0)
    assert machine.expired(701.0)
    machine.handshake("OAUTHBEARER", version=1, now=650.0)
    machine.token(first(token(exp=NOW + 1200)), now=650.0)
    assert machine.state is SessionState.AUTHENTICATED
    assert not machine.expired(1800.0)


def test_a_rejected_client_gets_the_reason() -> None:
    failure = OAuthExchange(verifier(login_rejection=lambda name: f"no {name}"), lambda: NOW).step(
        first(token())
    )
    assert isinstance(failure, Failure)
    assert failure.message == f"Authentication failed: no {NAME}"


class TestTokenEndpoint:
    @staticmethod
    def request(form: dict[str, str], *, path: str = "/token", method: str = "POST", more: str = "") -> bytes:
        body = urlencode(form, safe=":").encode()
        head = f"{method} {path} HTTP/1.1\r\nHost: demo:9095\r\n{more}content-length:{len(body)}\r\n\r\n"
        return head.encode() + body

    @staticmethod
    def ask(request: bytes, who: Verifier | None = VERIFIER) -> tuple[int, dict[str, Any]]:
        answer = handle_token_request(request, who, NOW)
        assert answer is not None
        head, _, body = answer.partition(b"\r\n\r\n")
        assert f"Content-Length: {len(body)}\r\n".encode() in head
        return int(head.split()[1]), json.loads(body)

    def test_it_gives_back_a_token_that_is_right(self) -> None:
        shown = token()
        for assertion in (shown, f"{shown}\n"):  # as a file has it
            status, found = self.ask(self.request({"grant_type": JWT_BEARER, "assertion": assertion}))
            assert status == 200
            assert found == {"access_token": shown, "token_type": "Bearer", "expires_in": 600}

    def test_it_waits_for_the_end_of_a_request(self) -> None:
        whole = self.request({"grant_type": JWT_BEARER, "assertion": token()})
        assert not [end for end in range(len(whole)) if handle_token_request(whole[:end], VERIFIER, NOW)]

    def test_a_wrong_token_is_refused_with_the_reason(self) -> None:
        request = self.request({"grant_type": JWT_BEARER, "assertion": token(aud="other")})
        status, found = self.ask(request)
        assert (status, found["error"]) == (400, "invalid_grant")
        assert "not for this cluster" in found["error_description"]
        assert "access_token" not in found

    @pytest.mark.parametrize(
        ("request_", "status", "text"),
        [
            (request({}), 400, JWT_BEARER),
            (request({"grant_type": "client_credentials", "client_id": "x"}), 400, JWT_BEARER),
            (request({"grant_type": JWT_BEARER}), 400, "cannot be used"),
            (request({}, path="/"), 404, "/token"),
            (request({}, method="GET"), 405, "POST"),
            (request({}, more="Transfer-Encoding: chunked\r\n"), 411, "Content-Length"),
            (b"POST /token HTTP/1.1\r\nContent-Length: -1\r\n\r\n", 411, "Content-Length"),
            (b"POST\r\n\r\n", 404, "/token"),
        ],
    )
    def test_other_requests_learn_what_is_wrong(self, request_: bytes, status: int, text: str) -> None:
        found = self.ask(request_)
        assert found[0] == status
        assert text in found[1]["error_description"]

    def test_it_says_when_it_does_not_know_the_keys_yet(self) -> None:
        assert self.ask(self.request({"grant_type": JWT_BEARER, "assertion": token()}), None)[0] == 503

    @given(st.binary(max_size=200))
    def test_no_bytes_break_it(self, data: bytes) -> None:
        handle_token_request(b"POST /token HTTP/1.1\r\n" + data + b"\r\n\r\n" + data, VERIFIER, NOW)
