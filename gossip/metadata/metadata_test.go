package metadata

import (
	"strings"
	"testing"
	"time"
)

// The test vectors are from Kafka's UtilsTest.testMurmur2.
func TestMurmur2(t *testing.T) {
	for key, want := range map[string]int32{
		"21":                         -973932308,
		"foobar":                     -790332482,
		"a-little-bit-long-string":   -985981536,
		"a-little-bit-longer-string": -1486304829,
		"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8": -58897971,
		"abc": 479470107,
	} {
		if got := int32(murmur2([]byte(key))); got != want {
			t.Errorf("murmur2(%q) = %d, want %d", key, got, want)
		}
	}
}

func TestPartitionFor(t *testing.T) {
	if got := PartitionFor([]byte("foobar"), 10); got != int32(-790332482&0x7fffffff)%10 {
		t.Errorf("foobar goes to partition %d of 10, want the same as Kafka's client", got)
	}
	for _, n := range []int32{0, 1} {
		if got := PartitionFor([]byte("x"), n); got != 0 {
			t.Errorf("of %d partitions: %d, want 0", n, got)
		}
	}
}

func TestSafest(t *testing.T) {
	day := StreamConfig{Acks: AcksAll, RetentionTime: 24 * time.Hour, RetentionBytes: 1 << 30}
	for name, test := range map[string]struct{ a, b, want StreamConfig }{
		"stays on the site": {StreamConfig{SiteOnly: true}, StreamConfig{}, StreamConfig{}},
		"both on the site":  {StreamConfig{SiteOnly: true}, StreamConfig{SiteOnly: true}, StreamConfig{SiteOnly: true}},
		"drops undrained":   {StreamConfig{DropUndrained: true}, StreamConfig{}, StreamConfig{}},
		"drops when full":   {StreamConfig{WhenFull: DropOldest}, StreamConfig{}, StreamConfig{}},
		"shorter":           {day, StreamConfig{Acks: AcksAll, RetentionTime: time.Second, RetentionBytes: 1}, day},
		"no limit":          {day, StreamConfig{Acks: AcksAll}, StreamConfig{Acks: AcksAll}},
		"acks 0 and 1":      {StreamConfig{Acks: AcksNone}, StreamConfig{Acks: AcksLeader}, StreamConfig{Acks: AcksLeader}},
		"acks 1 and all":    {StreamConfig{Acks: AcksLeader}, StreamConfig{Acks: AcksAll}, StreamConfig{Acks: AcksAll}},
	} {
		if ab, ba := test.a.Safest(test.b), test.b.Safest(test.a); ab != test.want || ba != test.want {
			t.Errorf("%s: got %+v and %+v, want %+v", name, ab, ba, test.want)
		}
	}
	if got := (StreamConfig{Name: "s", Replicas: 2}).Safest(StreamConfig{Name: "t", Replicas: 3}); got.Name != "s" || got.Replicas != 2 {
		t.Errorf("got %+v, want the first config's name and replicas", got)
	}
}

func TestValidate(t *testing.T) {
	if err := DefaultStreamConfig(DefaultStream).Validate(); err != nil {
		t.Fatalf("the defaults are not valid: %v", err)
	}
	for name, c := range map[string]struct {
		change func(*StreamConfig)
		want   string // substring of the error
	}{
		"no name":             {func(c *StreamConfig) { c.Name = "" }, "needs 1 to"},
		"name with a slash":   {func(c *StreamConfig) { c.Name = "a/b" }, "'/' is not allowed"},
		"name of dots":        {func(c *StreamConfig) { c.Name = ".." }, "taken"},
		"long name":           {func(c *StreamConfig) { c.Name = strings.Repeat("x", MaxStreamNameBytes+1) }, "needs 1 to"},
		"no partitions":       {func(c *StreamConfig) { c.Partitions = 0 }, "partitions is 0"},
		"too many partitions": {func(c *StreamConfig) { c.Partitions = MaxPartitions + 1 }, "must be 1 to 1024"},
		"unknown lane":        {func(c *StreamConfig) { c.Lane = "fast" }, "alarm, normal, bulk"},
		"unknown codec":       {func(c *StreamConfig) { c.Codec = 9 }, "codec 9"},
		"negative window":     {func(c *StreamConfig) { c.CommitWindow = -2 }, "commit_window"},
		"long window":         {func(c *StreamConfig) { c.CommitWindow = time.Hour }, "commit_window"},
		"negative retention":  {func(c *StreamConfig) { c.RetentionTime = -1 }, "retention"},
		"negative bytes":      {func(c *StreamConfig) { c.RetentionBytes = -1 }, "retention_bytes"},
	} {
		cfg := DefaultStreamConfig("s")
		c.change(&cfg)
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want an error with %q", name, err, c.want)
		}
	}
}

// A reserved name has space to embed the longest ordinary stream name.
func TestReservedNames(t *testing.T) {
	long := strings.Repeat("x", MaxStreamNameBytes)
	for name, want := range map[string]bool{
		OrphanPrefix + "0a1b2c3d-0a1b2c3d." + long: true, "cistern": false, "cisterns": false, "my.cistern.x": false, ReservedPrefix: true,
	} {
		if err := ValidateStreamName(name); err != nil || IsReserved(name) != want {
			t.Errorf("%.40q: reserved is %v, want %v; %v", name, IsReserved(name), want, err)
		}
	}
	if err := ValidateStreamName(ReservedPrefix + long + long); err == nil {
		t.Error("a reserved name that is too long was accepted")
	}
}

func TestOrigin(t *testing.T) {
	for name, want := range map[string]string{
		"mqtt":                          "mqtt",
		"cistern.orphan.0a1b2c3d.mqtt":  "mqtt",
		"cistern.orphan.0a1b2c3d.a.b-c": "a.b-c",
	} {
		if got := Origin(name); got != want {
			t.Errorf("Origin(%q) = %q, want %q", name, got, want)
		}
	}
}
