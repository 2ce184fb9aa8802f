package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/await"
)

// Each retired key is named, and changes nothing.
func TestRetiredKeysAreIgnored(t *testing.T) {
	const usual = "site.key_file = 'k'\nboard.button.chip = 'c'\nboard.button.line = 1\n"
	const source = "\n[[mqtt.source]]\nurl = 'mqtt://h'\ntopics = ['#']\n"
	want, err := Parse("f", []byte(usual+source))
	await.NoError(t, err)
	entries := strings.NewReplacer("stream.", "[[stream]]\nname = 'mqtt'\n", "mqtt.route.", "[[mqtt.route]]\nfilter = '#'\n")
	for _, key := range retired {
		text := usual + entries.Replace(key) + " = 7" + source
		if name, isOfSource := strings.CutPrefix(key, "mqtt.source."); isOfSource {
			text = usual + source + name + " = 7"
		}
		got, err := Parse("f", []byte(text))
		await.NoError(t, err)
		if _, name := split(key); len(got.Ignored()) != 1 || !strings.Contains(got.Ignored()[0], name+": has no effect") {
			t.Errorf("%s: got %q, want one line about it", key, got.Ignored())
		}
		if got.ignored = nil; !reflect.DeepEqual(got, want) {
			t.Errorf("%s has an effect:\n got %+v\nwant %+v", key, got, want)
		}
	}
}

func TestRetiredKeyInFileAndSettings(t *testing.T) {
	c, d := readWith(&input{"settings", []byte("uplink.ramp_up = false")}, input{"f", []byte("[uplink]\nramp_up = false")})
	await.NoError(t, d.err())
	const rest = ": uplink.ramp_up: has no effect in versions after 0.9.0 (remove it)"
	if want := []string{"f:2:1" + rest, "the site's settings" + rest}; !slices.Equal(c.Ignored(), want) {
		t.Errorf("got %q, want %q", c.Ignored(), want)
	}
}

// A stored site config may still have [uplink.rebatch], in any of TOML's forms.
func TestRebatchNamesItsSuccessor(t *testing.T) {
	for _, text := range []string{
		"[uplink.rebatch]\nbytes = '256KiB'\nlinger = '5s'", "[uplink]\nrebatch = { bytes = '256KiB' }", "uplink.rebatch.linger = '5s'",
	} {
		c, err := Parse("f", []byte(text))
		await.NoError(t, err)
		if got := c.Ignored(); len(got) != 1 || !strings.Contains(got[0], "set linger in [uplink]") {
			t.Errorf("%q: got %q, want one line that names linger", text, got)
		}
	}
}

// A stored site config may still route by payload. The gateway starts, and says how its routing has changed.
func TestRouteByPayloadIsExplained(t *testing.T) {
	c, err := Parse("f", []byte("[[mqtt.route]]\nfilter = '#'\npayload = 'json'"))
	await.NoError(t, err)
	if got := c.Ignored(); len(got) != 1 || !strings.Contains(got[0], "takes every payload") {
		t.Errorf("got %q, want one line that says what the route takes now", got)
	}
}

// Version 0.9.0 worked with a small max_bytes if segment_bytes was small too. With too few segments a lane takes no records.
// Small segments take no large messages, so they are only chosen then.
func TestSegmentsFitMaxBytes(t *testing.T) {
	const alarms = "\n[[stream]]\nname = 'a'\nlane = 'alarm'"
	for limit, want := range map[string]int64{
		"0": 4 << 20, "'16MiB'": 4 << 20, "'15MiB'": 2 << 20, "'8MiB'": 2 << 20, "'20MiB'" + alarms: 4 << 20, "'19MiB'" + alarms: 2 << 20,
	} {
		c, err := Parse("f", []byte("[storage]\nsegment_bytes = '2MiB'\nmax_bytes = "+limit))
		if err != nil || c.Internal.SegmentBytes != want {
			t.Errorf("max_bytes = %s: got segments of %d bytes, %v; want %d", limit, c.Internal.SegmentBytes, err, want)
		}
	}
}
