package mqttsink

import (
	"strings"
	"testing"

	"cistern/gossip/metadata"
)

func TestTopics(t *testing.T) {
	s, bare := sink(t, Config{URL: "mqtt://h", Prefix: "plant/"}), sink(t, Config{URL: "mqtt://h"})
	p := metadata.PartitionID{Stream: "s", Partition: 3}
	for _, c := range []struct{ key, want string }{
		{"a/b", "plant/a/b"},
		{"/", "plant//"},
		{"ä b", "plant/ä b"},
		{"", "plant/s/3"},
		{"a/+/b", "plant/s/3"},
		{"#", "plant/s/3"},
		{"a\x00b", "plant/s/3"},
		{"a\nb", "plant/s/3"},
		{"a\xffb", "plant/s/3"},
		{"a\ufffe", "plant/s/3"},
		{strings.Repeat("x", 65535), "plant/s/3"},
		{strings.Repeat("/", 200), "plant/s/3"},
		{"$SYS/x", "plant/$SYS/x"},
	} {
		if got := s.topicOf(p, []byte(c.key)); got != c.want {
			t.Errorf("key %.20q: got topic %.40q, want %q", c.key, got, c.want)
		}
	}
	if got := s.topicOf(p, nil); got != "plant/s/3" {
		t.Errorf("no key: got topic %q, want plant/s/3", got)
	}
	bare.cfg.Space = "%20"
	if got := bare.topicOf(p, []byte(" a b/c")); got != "%20a%20b/c" {
		t.Errorf("spaces are replaced: got topic %q, want %%20a%%20b/c", got)
	}
	if got := bare.topicOf(p, []byte("$SYS/x")); got != "s/3" {
		t.Errorf("key $SYS/x without a prefix: got topic %q, want s/3", got)
	}
}
