//go:build e2e

package agent

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// TestLostRecordWarning checks that a record corrupted on disk raises a warning, which survives restarts
// until it is dismissed.
func TestLostRecordWarning(t *testing.T) {
	a := newAgent(t, "")
	stop := run(t, a)
	p := metadata.PartitionID{Stream: metadata.DefaultStream}
	a.awaitMQTT(t)
	for _, value := range []string{"good", "to be damaged"} {
		a.append(t, p, batch.Record{Value: []byte(value)})
	}
	damage(t, a.config.Gateway.Data, "to be damaged")
	if _, err := a.store.Log(p).Read(1, nil, 1); err == nil {
		t.Fatal("the damaged record can be read")
	}
	if s := a.Status().Storage; len(s.Lost) > 0 || len(s.Unreadable) != 1 {
		t.Errorf("after one read: %v are lost and %q unreadable, want only an unreadable record", s.Lost, s.Unreadable)
	}
	a.store.Log(p).ConfirmLoss(1, 1)
	lost := func(w api.ActiveWarning) bool {
		return w.Code == api.RecordsLost && strings.HasPrefix(w.Detail, "The disk lost 1 record of mqtt/0 from offset 1 on")
	}
	if d := a.Status(); !slices.ContainsFunc(d.Health, lost) {
		t.Errorf("got warnings %+v, want %s", d.Health, api.RecordsLost)
	}
	stop()
	a = New(a.config, "test", testLog(t))
	stop = run(t, a)
	a.awaitMQTT(t)
	if d := a.Status(); !slices.ContainsFunc(d.Health, lost) {
		t.Errorf("after a restart: got warnings %+v, want %s", d.Health, api.RecordsLost)
	}
	if r, err := a.reporter.Dismiss(t.Context(), api.DismissRequest{}); err != nil || !slices.ContainsFunc(r.Warnings, lost) {
		t.Errorf("dismiss: got %+v, %v, want %s", r, err, api.RecordsLost)
	}
	stop()
	a = New(a.config, "test", testLog(t))
	run(t, a)
	a.awaitMQTT(t)
	if d := a.Status(); slices.ContainsFunc(d.Health, lost) {
		t.Errorf("after the dismissal and a restart: got warnings %+v", d.Health)
	}
	for range 2 {
		a.append(t, p, batch.Record{Value: []byte("lost later")})
	}
	a.store.Log(p).ConfirmLoss(2, 2)
	if d := a.Status(); !hasWarning(d, api.RecordsLost) {
		t.Errorf("after another loss: got warnings %+v, want %s", d.Health, api.RecordsLost)
	}
}

// TestDamagedJournal corrupts the segments of a stopped standalone gateway. The remaining records reach the
// upstream, and both the status and an offline check count the lost ones.
func TestDamagedJournal(t *testing.T) {
	const records = 100
	p := metadata.PartitionID{Stream: metadata.DefaultStream}
	whole := newAgent(t, "")
	whole.config.Internal.SegmentBytes = segstore.MinSegmentBytes
	stop := run(t, whole)
	whole.awaitMQTT(t)
	for range records {
		whole.append(t, p, batch.Record{Value: noise(4000)})
	}
	stop()
	for _, damage := range []struct {
		name string
		most int64 // lost records
		do   func(files []string) error
	}{
		{"no damage", 0, func([]string) error { return nil }},
		{"first file removed", 16, func(files []string) error { return os.Remove(files[0]) }},
		{"middle file removed", 16, func(files []string) error { return os.Remove(files[3]) }},
		{"last file removed", 16, func(files []string) error { return os.Remove(files[len(files)-1]) }},
		{"file cut in half", 8, func(files []string) error { return os.Truncate(files[3], segstore.MinSegmentBytes/2) }},
		{"all files removed", records, func(files []string) error { return os.RemoveAll(filepath.Dir(files[0])) }},
	} {
		t.Run(damage.name, func(t *testing.T) {
			cluster := newUpstream(t, 1)
			a := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']\ntopic = '{stream}'\n", cluster.ListenAddrs()[0]))
			a.config.Internal.SegmentBytes = segstore.MinSegmentBytes
			if err := os.CopyFS(a.config.Gateway.Data, os.DirFS(whole.config.Gateway.Data)); err != nil {
				t.Fatal(err)
			}
			if err := damage.do(usedSegments(t, a.config.Gateway.Data)); err != nil {
				t.Fatal(err)
			}
			n, err := segstore.Inspect(a.config.Gateway.Data)
			if err != nil {
				t.Fatal(err)
			}
			checked, err := n.Verify(func(int) {})
			if err != nil {
				t.Fatal(err)
			}

			run(t, a)
			a.awaitMQTT(t)
			var d *api.Document
			await.True(t, func() bool {
				d = a.Status()
				return len(d.Streams) > 0 && d.Streams[0].Partitions[0].State == status.DrainIdle && d.Streams[0].Lost+d.Uplink.Records == records
			}, "each record to be upstream or lost")
			lost := d.Streams[0].Lost
			warned := slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == api.RecordsLost })
			if lost > damage.most || lost > 0 != (damage.most > 0) || warned != (lost > 0) {
				t.Errorf("%d records are lost, want %d at most; got a warning: %v", lost, damage.most, warned)
			}
			if m := checked.Partitions["mqtt/0"].Missing; m != lost || len(checked.Problems) > 0 != (lost > 0) {
				t.Errorf("offline check: got %d lost records, want %d; problems: %q", m, lost, checked.Problems)
			}
			var metrics bytes.Buffer
			if err := admin.WriteMetrics(&metrics, d); err != nil || !strings.Contains(metrics.String(), fmt.Sprintf("cistern_records_discarded_total{stream=\"mqtt\",partition=\"0\",reason=\"lost_on_disk\"} %d\n", lost)) {
				t.Errorf("the metrics don't have %d lost records (%v)", lost, err)
			}
		})
	}
}

// The disk of a stopped standalone gateway loses the last two of four records. Only those that were not drained
// count as lost, and the intact records stay in the log for subscribers.
func TestLostEndThatWasDrained(t *testing.T) {
	p := metadata.PartitionID{Stream: metadata.DefaultStream}
	for drained, wantLost := range map[int]int64{1: 2, 3: 1, 4: 0} {
		t.Run(fmt.Sprint(drained, " drained"), func(t *testing.T) {
			a := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']\n", newUpstream(t, 1).ListenAddrs()[0]))
			stop := run(t, a)
			a.awaitMQTT(t)
			for i := range drained {
				a.append(t, p, batch.Record{Value: fmt.Append(nil, "value ", i)})
			}
			await.True(t, func() bool { return a.store.Log(p).Released() == int64(drained) }, "the records to be drained")
			stop()

			offline := newAgent(t, "").config
			offline.Gateway = a.config.Gateway
			a = New(offline, "test", testLog(t))
			stop = run(t, a)
			a.awaitMQTT(t)
			for i := drained; i < 4; i++ {
				a.append(t, p, batch.Record{Value: fmt.Append(nil, "value ", i)})
			}
			stop()
			damage(t, offline.Gateway.Data, "value 2")
			damage(t, offline.Gateway.Data, "value 3")

			for start := range 2 {
				a = New(offline, "test", testLog(t))
				stop = run(t, a)
				a.awaitMQTT(t)
				await.True(t, func() bool { return len(a.store.Unclean()) == 0 }, "the search for lost records")
				d := a.Status()
				if lost := d.Streams[0].Lost; lost != wantLost || hasWarning(d, api.RecordsLost) != (wantLost > 0) {
					t.Errorf("start %d: %d records are lost, want %d; warnings: %+v", start, lost, wantLost, d.Health)
				}
				if _, err := a.store.Log(p).Read(0, nil, 1); err != nil {
					t.Errorf("start %d: reading the first record: %v", start, err)
				}
				stop()
			}
		})
	}
}

// With live_first, the end of a log is drained while an older backlog waits. If the disk loses that end, nothing is lost.
func TestLostEndThatWasDrainedFirst(t *testing.T) {
	const backlog = 100
	p := metadata.PartitionID{Stream: metadata.DefaultStream}
	a := newAgent(t, "")
	offline := a.config
	stop := run(t, a)
	a.awaitMQTT(t)
	for range backlog {
		a.append(t, p, batch.Record{Value: noise(20_000)})
	}
	stop()

	slow := newAgent(t, fmt.Sprintf("[uplink]\norder = 'live_first'\nbytes_per_second = '8KiB'\n[uplink.kafka]\nbrokers = ['%s']\n", newUpstream(t, 1).ListenAddrs()[0])).config
	slow.Gateway = offline.Gateway
	a = New(slow, "test", testLog(t))
	stop = run(t, a)
	a.awaitMQTT(t)
	flows := func() []status.FlowStatus { return a.Status().Streams[0].Partitions[0].Flows }
	await.True(t, func() bool { return a.Status().Uplink.Records > 0 }, "the backlog to start draining")
	a.append(t, p, batch.Record{Value: []byte("live value"), Timestamp: time.Now().UnixMilli()})
	hasLiveRecord := func(f status.FlowStatus) bool { return f.Position <= backlog && (f.To < 0 || f.To > backlog) }
	await.True(t, func() bool { return !slices.ContainsFunc(flows(), hasLiveRecord) }, "the live record to be drained")
	stop()
	damage(t, offline.Gateway.Data, "live value")

	a = New(offline, "test", testLog(t))
	run(t, a)
	a.awaitMQTT(t)
	await.True(t, func() bool { return len(a.store.Unclean()) == 0 }, "the search for lost records")
	if d := a.Status(); d.Streams[0].Lost > 0 || d.Streams[0].Backlog.Records == 0 {
		t.Errorf("got %d lost records and a backlog of %d, want only a backlog", d.Streams[0].Lost, d.Streams[0].Backlog.Records)
	}
}

// usedSegments returns the segment files of a closed journal that have records, oldest first.
func usedSegments(t *testing.T, data string) (files []string) {
	n, err := segstore.Inspect(data)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range n.Segments() {
		if s.ID > 0 {
			files = append(files, filepath.Join(data, "segments", s.File))
		}
	}
	return files
}

// damage flips a bit in a stored value.
func damage(t *testing.T, data, value string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(data, "segments", "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if at := bytes.Index(b, []byte(value)); at >= 0 {
			f, err := os.OpenFile(name, os.O_WRONLY, 0)
			if err == nil {
				_, err = f.WriteAt([]byte{b[at] ^ 1}, int64(at))
			}
			if err := errors.Join(err, f.Close()); err != nil {
				t.Fatal(err)
			}
			return
		}
	}
	t.Fatalf("%q is in no segment file", value)
}

// The warning for an incident that may have lost records survives restarts until it is dismissed.
func TestIncidentSurvivesRestart(t *testing.T) {
	a := newAgent(t, "")
	restart := func(stop func()) func() {
		stop()
		a = New(a.config, "test", testLog(t))
		stop = run(t, a)
		a.awaitMQTT(t)
		return stop
	}
	stop := restart(func() {})
	a.log.Error("the journal ends too early", incident.DiskDamage.Attr())
	a.reporter.Poll()
	stop = restart(stop)
	if d := a.Status(); !hasWarning(d, api.RecordsMaybeLost) || !strings.HasSuffix(d.Summary.Text, "Messages may be lost.") {
		t.Errorf("after a restart: got %q with %+v, want %s", d.Summary.Text, d.Health, api.RecordsMaybeLost)
	}
	if _, err := a.reporter.Dismiss(t.Context(), api.DismissRequest{}); err != nil {
		t.Fatal(err)
	}
	restart(stop)
	if d := a.Status(); !d.Summary.Healthy {
		t.Errorf("after the dismissal and a restart: got %q", d.Summary.Text)
	}
}
