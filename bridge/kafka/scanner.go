package kafka

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// maxResponseElements limits the number of array elements and tagged fields in a response that has a
	// layout.
	maxResponseElements = 1 << 16
	// kmsg decodes the content of tagged fields with keys up to maxKnownTag, including any tagged fields
	// nested in them. If such a field is longer than smallTagBytes, as a list of brokers can be, each of its
	// bytes counts as an element.
	maxKnownTag   = 2
	smallTagBytes = 64
)

var errTruncated = errors.New("truncated")

// CheckRequest returns the number of array elements and tagged fields in a request. It returns an error if
// there are more than maxElements, or if body is not a valid encoding for the type and version of req. The
// errors are descriptive only and wrap no sentinel.
func CheckRequest(req kmsg.Request, body []byte, maxElements int) (elements int, err error) {
	key := kmsg.Key(req.Key())
	s := scanner{b: body, version: req.GetVersion(), flexible: req.IsFlexible(), maxElements: maxElements}
	s.skipStruct(requestLayouts[key].fields)
	// librdkafka 2.16 sends three extra bytes when it requests metadata for all topics. Apache Kafka ignores
	// them.
	if len(s.b) > 0 && key != kmsg.Metadata {
		return 0, fmt.Errorf("%d trailing bytes", len(s.b))
	}
	return s.elements, s.err
}

// checkResponse is like CheckRequest but for responses. Responses that have no layout always pass.
func checkResponse(resp kmsg.Response, body []byte) error {
	l, ok := responseLayouts[kmsg.Key(resp.Key())]
	if !ok {
		return nil
	}
	s := scanner{b: body, version: resp.GetVersion(), flexible: resp.IsFlexible(), maxElements: maxResponseElements}
	s.skipStruct(l.fields)
	return s.err
}

// scanner counts the array elements and tagged fields in a message before kmsg decodes it. A size limit alone
// would not be enough: for a message made of tiny elements, kmsg allocates 80 times the encoded size (see
// TestAmplification), and a Produce request can legitimately be 32 MiB.
//
// The first error is stored in err, and all methods are no-ops after that.
type scanner struct {
	b           []byte
	version     int16
	flexible    bool // whether the message uses compact lengths and tagged fields
	maxElements int
	elements    int
	err         error
}

func (s *scanner) fail(err error) {
	if s.err == nil {
		s.b = nil
		s.err = err
	}
}

// skipHeader skips the rest of a request header and returns the client ID from it. The client ID never uses a
// compact length.
func (s *scanner) skipHeader() (clientID []byte) {
	flexible := s.flexible
	s.flexible = false
	clientID = s.skip(s.length(2))
	s.flexible = flexible
	s.skipTags()
	return clientID
}

func (s *scanner) skipStruct(fields []field) {
	s.skipFields(fields)
	s.skipTags()
}

func (s *scanner) skipFields(fields []field) {
	for i := range fields {
		switch f := &fields[i]; {
		case !f.versions.has(s.version):
		case f.kind == kindFixed:
			s.skip(int64(f.size))
		case f.kind == kindBytes:
			s.skip(s.length(4))
		case f.kind == kindString:
			// kmsg can't encode a longer string, and this one could end up in a response to another client.
			if n := len(s.skip(s.length(2))); n > math.MaxInt16 {
				s.fail(fmt.Errorf("a string of %d bytes, at most %d are accepted", n, math.MaxInt16))
			}
		default:
			for n := s.count(s.length(4)); n > 0 && s.err == nil; n-- {
				s.skipFields(f.fields)
				if f.kind == kindStructs {
					s.skipTags()
				}
			}
		}
	}
}

func (s *scanner) skipTags() {
	if !s.flexible {
		return
	}
	for n := s.count(s.uvarint()); n > 0 && s.err == nil; n-- {
		key := s.uvarint()
		if size := len(s.skip(s.uvarint())); key <= maxKnownTag && size > smallTagBytes {
			s.count(int64(size))
		}
	}
}

// count adds n to the element count and returns n.
func (s *scanner) count(n int64) int64 {
	if n > int64(s.maxElements-s.elements) {
		s.fail(fmt.Errorf("too many elements, at most %d are accepted", s.maxElements))
		return 0
	}
	s.elements += int(n)
	return n
}

// skip skips n bytes and returns them.
func (s *scanner) skip(n int64) []byte {
	if n > int64(len(s.b)) {
		s.fail(errTruncated)
		return nil
	}
	skipped := s.b[:n]
	s.b = s.b[n:]
	return skipped
}

func (s *scanner) uvarint() int64 {
	v, n := binary.Uvarint(s.b)
	if n <= 0 || v > math.MaxUint32 {
		s.fail(errTruncated)
		return 0
	}
	s.b = s.b[n:]
	return int64(v)
}

// length reads a length, which is either compact or an integer of size bytes. It returns 0 for null.
func (s *scanner) length(size int64) int64 {
	if s.flexible {
		return max(0, s.uvarint()-1)
	}
	switch b := s.skip(size); len(b) {
	case 2:
		return max(0, int64(int16(binary.BigEndian.Uint16(b))))
	case 4:
		return max(0, int64(int32(binary.BigEndian.Uint32(b))))
	}
	return 0
}
