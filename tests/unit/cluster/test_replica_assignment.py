import pytest

from strandline_cluster.partitions.placement import format_assignment, parse_assignment


def test_an_assignment_round_trips() -> None:
    wanted = {10: (2, 0), 0: (1, 2)}
    text = format_assignment(wanted)
    assert text == '{"0":[1,2],"10":[2,0]}'
    assert parse_assignment(text) == wanted
    assert parse_assignment("{}") == {}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        '{"a":[1]}',
        '{"0":1}',
        '{"0":"12"}',
        '{"0":[]}',
        '{"0":[1,1]}',
        '{"0":[-1]}',
        '{"0":["1"]}',
        "{",
    ],
)
def test_an_invalid_assignment_is_rejected_with_the_annotation_name(text: str) -> None:
    with pytest.raises(ValueError, match=r"strandline\.io/replica-assignment"):
        parse_assignment(text)
