package kafka

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// message is a request or a response.
type message interface {
	SetVersion(int16)
	AppendTo([]byte) []byte
	ReadFrom([]byte) error
}

// messages returns an empty message for every version of every layout, in a stable order.
func messages() (all []message) {
	for key := range kmsg.Key(kmsg.MaxKey + 1) {
		add := func(layouts map[kmsg.Key]layout, new func() message) {
			l, ok := layouts[key]
			for version := int16(0); ok && version <= l.last; version++ {
				m := new()
				m.SetVersion(version)
				all = append(all, m)
			}
		}
		add(requestLayouts, func() message { return key.Request() })
		add(responseLayouts, func() message { return key.Response() })
	}
	return all
}

// check validates the encoding of m. maxElements applies only to requests.
func check(m message, body []byte, maxElements int) error {
	if req, ok := m.(kmsg.Request); ok {
		_, err := CheckRequest(req, body, maxElements)
		return err
	}
	return checkResponse(m.(kmsg.Response), body)
}

// filled returns the encoding of m with every field set. Each array has n elements and each struct has a
// tagged field.
func filled(m message, n int) []byte {
	var fill func(v reflect.Value)
	fill = func(v reflect.Value) {
		switch tags, isTags := v.Addr().Interface().(*kmsg.Tags); {
		case isTags:
			tags.Set(77, []byte("tag"))
		case v.Kind() == reflect.Struct:
			for f, value := range v.Fields() {
				if f.Name != "Version" {
					fill(value)
				}
			}
		case v.Kind() == reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
			fill(v.Elem())
		case v.Kind() == reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), n, n))
			for i := range n {
				fill(v.Index(i))
			}
		case v.Kind() == reflect.String:
			v.SetString("text")
		case v.CanInt():
			v.SetInt(0x55)
		}
	}
	fill(reflect.ValueOf(m).Elem())
	return m.AppendTo(nil)
}

// allocated returns the number of bytes allocated by decoding body.
func allocated(m message, body []byte) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_ = m.ReadFrom(body)
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// In every version, each layout consumes exactly the bytes that kmsg encodes.
func TestLayouts(t *testing.T) {
	for n := range 3 {
		for _, m := range messages() {
			body := filled(m, n)
			if err := check(m, body, 100); err != nil {
				t.Errorf("%T %+[1]v: %v", m, err)
			}
			if len(body) > 0 && check(m, body[:len(body)-1], 100) == nil {
				t.Errorf("%T %+[1]v was accepted without its last byte", m)
			}
			if req, ok := m.(kmsg.Request); ok && (check(m, append(body, 0, 0, 0), 100) == nil) != (req.Key() == int16(kmsg.Metadata)) {
				t.Errorf("%T %+[1]v: only Metadata may have trailing bytes", m)
			}
		}
	}
}

// A request with too many elements is rejected. Tagged fields count as elements.
func TestMaxElements(t *testing.T) {
	for _, m := range messages() {
		if req, ok := m.(kmsg.Request); ok && len(filled(m, 10)) > len(filled(m, 9)) && req.Key() != int16(kmsg.SASLAuthenticate) {
			if check(m, filled(m, 10), 9) == nil {
				t.Errorf("%T version %d: 10 elements were accepted, want at most 9", m, req.GetVersion())
			}
		}
	}
	req := &kmsg.ProduceRequest{Version: 9}
	body := filled(req, 2) // 2 topics, 4 partitions, 7 tagged fields
	if enough, less := check(req, body, 13), check(req, body, 12); enough != nil || less == nil {
		t.Errorf("13 elements: got %v with a limit of 13, %v with 12", enough, less)
	}
}

// A large count or length at any position in a message is either rejected or cheap to decode.
func TestHugeLengths(t *testing.T) {
	for _, m := range messages() {
		valid := filled(m, 1)
		for i := range len(valid) - 4 {
			for _, number := range [][]byte{{0x7f, 0xff, 0xff, 0xff}, {0xff, 0xff, 0xff, 0x07}, {0, 0xff, 0xff, 0xff}} {
				body := slices.Concat(valid[:i], number, valid[i+4:])
				if check(m, body, 100) == nil && allocated(m, body) > 64<<10 {
					t.Errorf("%T with % x at %d of % x: decoding takes more than 64 KiB", m, number, i, valid)
				}
			}
		}
	}
}

// kmsg can't encode a string this long. If it were accepted, one member's protocol type would break
// ListGroups for all clients.
func TestLongString(t *testing.T) {
	req := &kmsg.DeleteGroupsRequest{Version: 2}
	body := slices.Concat([]byte{2, 0x81, 0x80, 0x02}, []byte(strings.Repeat("g", 1<<15)), []byte{0})
	if err := check(req, body, 1); err == nil || !strings.Contains(err.Error(), "a string of 32768 bytes") {
		t.Errorf("got %v, want an error for the string", err)
	}
}

// A tagged field that can contain nested tags is counted by its size, so a long one passes only if the limit
// allows it.
func TestTagsInTag(t *testing.T) {
	req := &kmsg.FetchRequest{Version: 12}
	for key := range uint32(100) {
		req.ReplicaState.UnknownTags.Set(key, nil)
	}
	if err := check(req, req.AppendTo(nil), 100); err == nil || !strings.Contains(err.Error(), "too many elements") {
		t.Errorf("got %v, want too many elements", err)
	}
	// Some brokers announce new partition leaders this way.
	resp := &kmsg.FetchResponse{Version: 12, Brokers: slices.Repeat([]kmsg.FetchResponseBroker{{Host: "kafka-1.upstream.example.com"}}, 50)}
	if err := checkResponse(resp, resp.AppendTo(nil)); err != nil {
		t.Errorf("a response with 50 brokers: %v", err)
	}
}

// TestAmplification demonstrates why the scanner is needed. It fails if kmsg becomes frugal enough that a
// size limit might suffice.
func TestAmplification(t *testing.T) {
	const count = 10_000
	tagged := kmsg.ProduceRequestTopic{}
	tagged.UnknownTags.Set(9, nil)
	for name, topic := range map[string]kmsg.ProduceRequestTopic{"empty topics": {}, "topics with a tagged field": tagged} {
		body := (&kmsg.ProduceRequest{Version: 9, Topics: slices.Repeat([]kmsg.ProduceRequestTopic{topic}, count)}).AppendTo(nil)
		req := &kmsg.ProduceRequest{Version: 9}
		times := allocated(req, body) / uint64(len(body))
		t.Logf("%s: kmsg allocates %d times their size", name, times)
		if times < 4 || check(req, body, count-1) == nil {
			t.Errorf("%s take %d times their size; want more than 4, and a rejection", name, times)
		}
	}
}

// FuzzCheck verifies that a message that passes the check needs little memory beyond its strings.
func FuzzCheck(f *testing.F) {
	for i, m := range messages() {
		f.Add(uint16(i), filled(m, 1))
	}
	f.Fuzz(func(t *testing.T, kind uint16, body []byte) {
		all := messages()
		m := all[int(kind)%len(all)]
		if check(m, body, 100) != nil {
			return
		}
		times := uint64(2)
		if _, ok := m.(kmsg.Response); ok { // responses may have up to maxResponseElements elements
			times = 300
		}
		if n := allocated(m, body); n > 1<<20+times*uint64(len(body)) {
			t.Errorf("%T: decoding %d bytes allocated %d bytes", m, len(body), n)
		}
	})
}
