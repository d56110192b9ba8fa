# The C types of scanner_source.py. `except VALUE` names a result that is impossible, and so signals an exception.
# A method that returns None in Python returns `int` here, because checking a `void` call for errors needs the GIL.
import cython

from libc.stdint cimport int64_t as i64

cdef i64 _INT64_MAX, _INT64_MIN, _NO_TIMESTAMP, _DIGEST_BYTES, _INDEX_BYTES_PER_BOUND, _MAX_INDEXED_HEADERS
cdef object _EMPTY_DIGEST

cpdef bytes key_identity(bytes key)
cdef inline i64 _wrapping_sum(i64 left, i64 right) noexcept nogil
@cython.locals(magnitude=i64, byte=i64)
cdef int _append_varint(bytearray target, i64 number) except -1


@cython.final
cdef class Int64List:
    cdef object _storage
    cdef i64[::1] _items
    cdef readonly i64 size

    cdef inline int append(self, i64 number) except -1


@cython.final
cdef class RecordIndex:
    cdef i64 _max_bytes, _data_bytes
    cdef readonly list parts
    cdef readonly Int64List bounds, offsets, timestamps, keys, values, header_bounds, header_names, header_values

    cpdef bint is_full(self) except -1
    cdef inline i64 _add_field(self, i64 start, i64 size) except -2


@cython.final
@cython.no_gc
cdef class Scanner:
    cdef const unsigned char[::1] _data
    cdef i64 _end, _base_timestamp, _position, _headers_left, _record_start, _record_end, _key_start
    cdef readonly i64 remaining, key_size, offset_delta, timestamp
    cdef readonly i64 min_timestamp, max_timestamp, max_timestamp_offset_delta, max_record_bytes
    cdef readonly i64 keyless_count, retained_count
    cdef readonly bint has_tombstones

    @cython.locals(position=i64)
    cdef inline int _read_byte(self) except -1 nogil
    @cython.locals(position=i64, first=i64, magnitude=i64)
    cdef inline i64 _read_varint(self) except 0x100000000 nogil
    @cython.locals(magnitude=i64, shift=i64, byte=i64)
    cdef inline i64 _read_magnitude(self, i64 first, i64 bits) except -1 nogil
    @cython.locals(size=i64, first=i64, magnitude=i64)
    cdef inline int _read_through_key(self) except -1 nogil
    @cython.locals(size=i64)
    cdef inline int _skip_value(self) except -1 nogil
    @cython.locals(name_size=i64)
    cdef int _skip_headers(self, i64 count) except -1 nogil
    cdef int _check_end(self) except -1

    @cython.locals(count=i64)
    cpdef validate(self, i64 last_offset_delta, i64 max_headers, pause)
    @cython.locals(stop=i64, previous_delta=i64, header_count=i64)
    cdef int _validate(self, i64 count, i64 last_offset_delta) except -1 nogil
    @cython.locals(count=i64)
    cpdef search(self, i64 timestamp, i64 first_delta, i64 end_delta, pause)
    @cython.locals(stop=i64)
    cdef int _search(self, i64 count, i64 timestamp, i64 first_delta, i64 end_delta) except -1 nogil

    @cython.locals(part_start=i64, offset=i64)
    cpdef index_records(
        self, data, RecordIndex index, i64 base_offset, i64 start_offset, i64 end_offset, i64 log_append_time
    )
    @cython.locals(size=i64, field=i64)
    cdef inline i64 _index_field(self, RecordIndex index) except -2
    @cython.locals(count=i64, name=i64)
    cdef int _index_headers(self, RecordIndex index) except -1

    @cython.locals(offset=i64)
    cpdef bint index_keys(self, bytes data, dict latest, i64 max_keys, i64 base_offset, i64 start_offset) except -1
    @cython.locals(runs=list, run_start=i64, offset=i64)
    cpdef bytes select(self, bytes data, dict latest, i64 base_offset, i64 mapped_end, bint drop_tombstones)
    @cython.locals(latest_offset=i64)
    cdef bint _retain(self, bytes data, dict latest, i64 offset, bint drop_tombstones) except -1
    @cython.locals(records=bytearray, fields=bytearray)
    cpdef bytes rebase(self, bytes data, i64 base_timestamp)
