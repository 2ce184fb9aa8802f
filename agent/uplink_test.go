package agent

import (
	"io"
	"net"
	"reflect"
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
)

// TestUplinkParts: the settings of the uplink section reach the drain, the gate and the sink.
func TestUplinkParts(t *testing.T) {
	a := newAgent(t, `
[[stream]]
name = "mqtt"

[[stream]]
name = "alarms"
lane = "alarm"

[uplink]
order = "live_first"
bytes_per_second = 20000
daily_bytes = "1MiB"
schedule = ["00:00-12:00", "12:00-24:00"]
weights = { alarm = 8 }
rebatch = { bytes = "100KiB", linger = "2s" }

[uplink.kafka]
brokers = ["127.0.0.1:1"]
mode = "at_least_once"
`)
	a.today = oneDay()
	a.openFor(t)
	c := a.drainConfig()
	if c.Order != drain.OrderLiveFirst || c.Site != "default" || c.Limiter == nil || c.LaneOf("alarms") != "alarm" || c.LaneOf("mqtt") != "normal" {
		t.Errorf("drain configuration: got %+v, want the settings of the uplink section", c)
	}
	if reach := c.Shaper.Reach(); reach < 100<<10 {
		t.Errorf("the shaper merges up to %d bytes, want 100 KiB", reach)
	}
	for _, lane := range []string{"alarm", "normal"} {
		a.gate.Ask(pace.Class{Lane: lane}, 10)
	}
	s := a.gate.Status()
	want := pace.Status{
		Open: true, Schedule: []string{"00:00-12:00", "12:00-24:00"}, BytesToday: 20, DailyBytes: 1 << 20, BytesPerSecond: 20_000, Unanswered: 20,
		Classes: []pace.ClassStatus{{Lane: "alarm", Weight: 8, Unanswered: 10, Sent: 10}, {Lane: "normal", Weight: 1, Unanswered: 10, Sent: 10}},
	}
	if !reflect.DeepEqual(s, want) {
		t.Errorf("\n got %+v\nwant %+v", s, want)
	}
	k, err := a.kafkaConfig()
	if err != nil || k.Mode != kafkasink.ModeAtLeastOnce || k.Client.Dial == nil || k.RequestBytes != 1<<20 {
		t.Errorf("Kafka configuration: got %+v, %v; want mode %v", k, err, kafkasink.ModeAtLeastOnce)
	}
}

// oneDay returns a clock that stands still, so that the day does not change during a test.
func oneDay() func() time.Time {
	now := time.Now()
	return func() time.Time { return now }
}

// TestUplinkDefaults: by default the order is strict, and the gate has no limits.
func TestUplinkDefaults(t *testing.T) {
	a := open(t, "[uplink.kafka]\nbrokers = ['127.0.0.1:1']")
	if c := a.drainConfig(); c.Order != drain.OrderStrict || c.Shaper.Reach() != 0 {
		t.Errorf("drain configuration: got %+v, want strict order and no merged batches", c)
	}
	if s := a.gate.Status(); s.Limits() {
		t.Errorf("got limits %+v, want none", s)
	}
	k, err := a.kafkaConfig()
	if err != nil || k.Mode != kafkasink.ModeAuto || k.Topic != "{stream}" {
		t.Errorf("Kafka configuration: got %+v, %v; want mode %v, topic {stream}", k, err, kafkasink.ModeAuto)
	}
}

// TestModes: the configuration and the sink have the same names for modes.
func TestModes(t *testing.T) {
	for name, want := range map[string]kafkasink.Mode{
		"auto": kafkasink.ModeAuto, "sequence": kafkasink.ModeSequence, "at_least_once": kafkasink.ModeAtLeastOnce,
	} {
		c, err := config.Parse("f", []byte("[uplink.kafka]\nmode = '"+name+"'"))
		if err != nil {
			t.Fatal(err)
		}
		if m, err := kafkasink.ParseMode(c.Uplink.Kafka.Mode); err != nil || m != want {
			t.Errorf("%q: got %v, %v; want %v", name, m, err, want)
		}
	}
}

// TestPaceMemoryRestart: today's byte count survives a restart.
func TestPaceMemoryRestart(t *testing.T) {
	const toml = "[uplink]\ndaily_bytes = '1MiB'\nkafka.brokers = ['127.0.0.1:1']"
	a, today := newAgent(t, toml), oneDay()
	a.today = today
	if err := a.open(); err != nil {
		t.Fatal(err)
	}
	<-a.gate.Ask(pace.Class{}, 12_345).Granted()
	if err := a.close(); err != nil {
		t.Fatal(err)
	}
	restarted := newAgent(t, toml)
	restarted.today = today
	restarted.config.Gateway.Data = a.config.Gateway.Data
	if err := restarted.open(); err != nil {
		t.Fatal(err)
	}
	defer restarted.close()
	if s := restarted.gate.Status(); s.BytesToday != 12_345 {
		t.Errorf("after the restart: got %d bytes, want 12345", s.BytesToday)
	}
}

// TestConnMeter: sent and received bytes are counted.
func TestConnMeter(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			defer c.Close()
			io.CopyN(c, c, 300)
		}
	}()
	var m connMeter
	c, err := m.dial(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write(make([]byte, 400)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 300)); err != nil {
		t.Fatal(err)
	}
	if written, read := m.counts(); written != 400 || read != 300 {
		t.Errorf("got %d bytes written, %d read; want 400, 300", written, read)
	}
}

func TestPaceMemory(t *testing.T) {
	for _, m := range []pace.Memory{{}, {Day: "2026-11-22", Used: 1 << 50}, {Used: 7, UpAt: time.Unix(1795348800, 0)}} {
		if got, err := decodePace(encodePace(m)); err != nil || got != m {
			t.Errorf("got %+v, %v; want %+v", got, err, m)
		}
	}
	for _, text := range []string{"", "2026-11-22", "2026-11-22 x 0", "2026-11-22 -1 0", "2026-11-22 1 x", "a b c d"} {
		if m, err := decodePace(text); err == nil {
			t.Errorf("%q: got %+v, want an error", text, m)
		}
	}
}
