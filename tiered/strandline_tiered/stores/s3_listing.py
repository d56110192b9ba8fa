"""Reads the objects in a page of ListObjectsV2, which botocore would do too slowly for the event loop.

botocore converts every field of a page's 1,000 objects in Python, including their dates. The store needs only keys and
sizes. `extract_objects` therefore takes the objects out of the response before botocore parses it. botocore still handles
the other fields, the URL encoding of the keys, and every response that is not an ordinary page.
"""

from typing import Any
from xml.etree import ElementTree


def extract_objects(
    response_dict: dict[str, Any], customized_response_dict: dict[str, Any], **_: object
) -> None:
    """Handle botocore's event `before-parse`. botocore adds `customized_response_dict` to the parsed response."""
    if response_dict["status_code"] != 200:
        return
    try:
        page = ElementTree.fromstring(response_dict["body"])  # noqa: S314 - botocore uses the same parser
        objects = [_parse_object(element) for element in page if _is_object(element)]
    except ElementTree.ParseError, LookupError, ValueError:
        return  # botocore gets the unchanged response
    if objects:
        page[:] = [element for element in page if not _is_object(element)]
        response_dict["body"] = ElementTree.tostring(page)
        customized_response_dict["Contents"] = objects


def _is_object(element: ElementTree.Element) -> bool:
    """Accept any XML namespace, because servers differ in it."""
    return element.tag == "Contents" or element.tag.endswith("}Contents")


def _parse_object(element: ElementTree.Element) -> dict[str, str | int]:
    """Return the key and the size. Raises ValueError."""
    namespace = element.tag.removesuffix("Contents")
    key, size = element.findtext(f"{namespace}Key"), element.findtext(f"{namespace}Size")
    if key is None or size is None:
        raise ValueError("an object lacks its key or its size")
    return {"Key": key, "Size": int(size)}
