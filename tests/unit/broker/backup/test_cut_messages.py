"""The messages of points and tails, as the encoders of 0.8.0 wrote them. Both releases exchange them during an upgrade."""

from uuid import UUID

import pytest

from strandline_broker.backup.cuts.messages import (
    Digested,
    Done,
    Failed,
    Held,
    PointPartStored,
    Prepared,
    Released,
    Request,
    Response,
    Step,
    TailCost,
    TailPartStored,
    Uploading,
)
from strandline_broker.txn.written_topics import WrittenTopics
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.point_pieces import Origin, PiecesRef

TOPIC_ID = UUID(int=1)
KEY = (TOPIC_ID, 0)
NAME, POINT = PointName(3, 9), PointName(3, 5)
UNCOVERED = {(TOPIC_ID, 1): "it is offline"}
ENDS = {KEY: LogEnd(20, 2, 4, (OpenTransaction(7, 1, 15),))}
PIECES = (PiecesRef(KEY, POINT, Origin.LOG, 0, 10, 20, 2, 512),)
UNREAD_FIELD = b',"maxBytes":4611686018427387904'
"""A broker of 0.8.0 sends this field, but never reads it."""

REQUESTS = {
    "point with pieces": (
        Request(
            Step.PREPARE,
            NAME,
            {KEY: 2},
            60_000,
            POINT,
            is_paced=True,
            wants_ends=True,
            ends=ENDS,
            takes_pieces=True,
            pieces=PIECES,
        ),
        (
            b'{"step":"Prepare","name":[3,9],"assigned":{"00000000-0000-0000-0000-000000000001":[[0,2]]},'
            b'"intervalMs":60000,"stored":[3,5],"paced":true,"wantsEnds":true,'
            b'"ends":{"00000000-0000-0000-0000-000000000001":[[0,20,2,4,[[7,1,15]]]]},"takesPieces":true,'
            b'"pieces":[["00000000-0000-0000-0000-000000000001",0,[3,5],"log",0,10,20,2,512]]}'
        ),
    ),
    "point with ends but no pieces": (
        Request(Step.PREPARE, NAME, {KEY: 2}, 60_000, POINT, wants_ends=True),
        (
            b'{"step":"Prepare","name":[3,9],"assigned":{"00000000-0000-0000-0000-000000000001":[[0,2]]},'
            b'"intervalMs":60000,"stored":[3,5],"paced":false,"wantsEnds":true}'
        ),
    ),
    "tail": (
        Request(Step.PREPARE_TAIL, NAME, {KEY: 2}, 10_000, POINT, ends=ENDS, previous=PointName(3, 8)),
        (
            b'{"step":"PrepareTail","name":[3,9],"assigned":{"00000000-0000-0000-0000-000000000001":[[0,2]]},'
            b'"intervalMs":10000,"stored":[3,5],"paced":false,'
            b'"ends":{"00000000-0000-0000-0000-000000000001":[[0,20,2,4,[[7,1,15]]]]},'
            b'"maxBytes":4611686018427387904,"previous":[3,8]}'
        ),
    ),
    "tail with all offsets": (
        Request(Step.PREPARE_TAIL, NAME, {KEY: 2}, ends=ENDS),
        (
            b'{"step":"PrepareTail","name":[3,9],"assigned":{"00000000-0000-0000-0000-000000000001":[[0,2]]},'
            b'"intervalMs":0,"stored":[0,0],"paced":false,'
            b'"ends":{"00000000-0000-0000-0000-000000000001":[[0,20,2,4,[[7,1,15]]]]},'
            b'"maxBytes":4611686018427387904}'
        ),
    ),
    "later step": (
        Request(Step.HOLD, NAME),
        b'{"step":"Hold","name":[3,9],"assigned":{},"intervalMs":0,"stored":[0,0],"paced":false}',
    ),
}
RESPONSES = [
    (
        Step.CUT,
        Response(Done()),
        b'{"uncovered":{},"pending":false,"error":"","blocksDeletion":false}',
    ),
    (
        Step.PREPARE,
        Response(Prepared(UNCOVERED)),
        (
            b'{"uncovered":{"it is offline":{"00000000-0000-0000-0000-000000000001":[1]}},"pending":false,'
            b'"error":"","blocksDeletion":false}'
        ),
    ),
    (
        Step.HOLD,
        Response(Held(UNCOVERED)),
        (
            b'{"uncovered":{"it is offline":{"00000000-0000-0000-0000-000000000001":[1]}},"pending":false,'
            b'"error":"","blocksDeletion":false}'
        ),
    ),
    (
        Step.COLLECT,
        Response(Failed("it has ended the attempt"), TailCost(delay_ms=8)),
        (
            b'{"uncovered":{},"pending":false,"error":"it has ended the attempt","blocksDeletion":false,'
            b'"delayMs":8}'
        ),
    ),
    (
        Step.RELEASE,
        Response(Released(WrittenTopics(), "")),
        b'{"uncovered":{},"pending":false,"error":"","blocksDeletion":false,"written":[0]}',
    ),
    (
        Step.RELEASE,
        Response(Released(WrittenTopics(frozenset({TOPIC_ID}), 500), "ab/[0]"), TailCost(delay_ms=8)),
        (
            b'{"uncovered":{},"pending":false,"error":"","blocksDeletion":false,"digest":"ab/[0]","delayMs":8,'
            b'"written":[500,"00000000-0000-0000-0000-000000000001"]}'
        ),
    ),
    (
        Step.DIGEST,
        Response(Digested("ab/[0]")),
        b'{"uncovered":{},"pending":false,"error":"","blocksDeletion":false,"digest":"ab/[0]"}',
    ),
    (
        Step.DIGEST,
        Response(Digested("")),
        b'{"uncovered":{},"pending":false,"error":"","blocksDeletion":false}',
    ),
    (
        Step.COLLECT,
        Response(Uploading(UNCOVERED, blocks_deletion=True)),
        (
            b'{"uncovered":{"it is offline":{"00000000-0000-0000-0000-000000000001":[1]}},"pending":true,'
            b'"error":"","blocksDeletion":true}'
        ),
    ),
    (
        Step.COLLECT,
        Response(Uploading(UNCOVERED, blocks_deletion=False), TailCost(offsets_bytes=64)),
        (
            b'{"uncovered":{"it is offline":{"00000000-0000-0000-0000-000000000001":[1]}},"pending":true,'
            b'"error":"","blocksDeletion":false,"offsetsBytes":64}'
        ),
    ),
    (
        Step.COLLECT,
        Response(PointPartStored({}, {}, (), frozenset())),
        b'{"uncovered":{},"pending":false,"error":"","blocksDeletion":false}',
    ),
    (
        Step.COLLECT,
        Response(PointPartStored(UNCOVERED, ENDS, PIECES, frozenset({KEY}))),
        (
            b'{"uncovered":{"it is offline":{"00000000-0000-0000-0000-000000000001":[1]}},"pending":false,'
            b'"error":"","blocksDeletion":false,'
            b'"ends":{"00000000-0000-0000-0000-000000000001":[[0,20,2,4,[[7,1,15]]]]},'
            b'"pieces":[["00000000-0000-0000-0000-000000000001",0,[3,5],"log",0,10,20,2,512]],'
            b'"replaced":{"00000000-0000-0000-0000-000000000001":[0]}}'
        ),
    ),
    (
        Step.COLLECT,
        Response(TailPartStored(UNCOVERED, ENDS, (5, 6)), TailCost(8, 64)),
        (
            b'{"uncovered":{"it is offline":{"00000000-0000-0000-0000-000000000001":[1]}},"pending":false,'
            b'"error":"","blocksDeletion":false,'
            b'"ends":{"00000000-0000-0000-0000-000000000001":[[0,20,2,4,[[7,1,15]]]]},"objectSizes":[5,6],'
            b'"delayMs":8,"offsetsBytes":64}'
        ),
    ),
]


@pytest.mark.parametrize(("message", "body"), REQUESTS.values(), ids=REQUESTS)
def test_a_request_keeps_its_bytes(message, body):
    assert Request.decode(memoryview(body)) == message
    assert message.encode() == body.replace(UNREAD_FIELD, b"")


@pytest.mark.parametrize(
    ("step", "response", "body"),
    RESPONSES,
    ids=[type(response.outcome).__name__ for _, response, _ in RESPONSES],
)
def test_a_response_keeps_its_bytes(step, response, body):
    assert Response.decode(step, memoryview(body)) == response
    assert response.encode() == body


def test_a_release_without_the_written_topics_is_rejected():
    with pytest.raises(DecodeError, match="written"):
        Response.decode(Step.RELEASE, memoryview(Response(Done()).encode()))
