package quorum

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"reflect"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/chans"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

func testMachine() *stateMachine {
	return newStateMachine(nil, &chans.Watchers{}, slog.New(slog.DiscardHandler))
}

func testImage() *metadata.Image {
	img := metadata.NewImage()
	for i, c := range []metadata.Change{
		{Form: &metadata.Form{Site: "x"}},
		{Register: &metadata.Register{Name: "a", Address: "a:1", StoreID: "s", StoreIncarnation: 1}},
		putStream("one"), putStream("two"),
	} {
		img, _ = controller.Apply(img, uint64(i+1), c)
	}
	img.Drains[metadata.PartitionID{Stream: "two", Partition: 0}] = metadata.Drain{LeaderEpoch: 3, Cursor: []byte("c")}
	img.Bridges["broker"] = 1
	return img
}

func TestImageEncoding(t *testing.T) {
	img := testImage()
	b, err := encodeImage(img)
	if err != nil {
		t.Fatal(err)
	}
	got, err := decodeImage(b)
	if diff := cmp.Diff(img, got); err != nil || diff != "" {
		t.Fatalf("error %v; image (-want +got):\n%s", err, diff)
	}
	again, _ := encodeImage(got)
	if !bytes.Equal(b, again) {
		t.Error("the encoding is not deterministic")
	}
}

// Snapshots of all versions can be read.
func TestImageVersions(t *testing.T) {
	img := testImage()
	img.Losses = []metadata.Loss{{Cause: metadata.LossDamaged, Gateway: "a", Store: "1f", Stream: "one", Records: 3,
		Missing: metadata.MissingDisk{Logs: metadata.Logs{Store: "2e", Incarnation: 4}, MinOffsets: 5}}}
	img.Clocks["boot"] = metadata.Clock{Node: 1, BootAt: 5, Index: 3}
	img.Drains[metadata.PartitionID{Stream: "two"}] = metadata.Drain{LeaderEpoch: 3, Cursor: []byte("c"), Node: 1, Epoch: 7, Seq: 9, Backlog: 500}
	img.Generation, img.Salt = 1, 2
	b, _ := encodeImage(img)
	for b[0] = 1; b[0] <= imageVersion; b[0]++ {
		got, err := decodeImage(b)
		if diff := cmp.Diff(img, got); err != nil || diff != "" {
			t.Errorf("version %d: error %v; image (-want +got):\n%s", b[0], err, diff)
		}
	}
	for _, all := range []reflect.Value{reflect.ValueOf(*img), reflect.ValueOf(img.Drains[metadata.PartitionID{Stream: "two"}]), reflect.ValueOf(img.Losses[0])} {
		for i := range all.NumField() {
			if all.Field(i).IsZero() {
				t.Errorf("%s is zero in this test: set it above", all.Type().Field(i).Name)
			}
		}
	}
}

// Snapshots and changes from newer versions are rejected.
func TestNewerVersions(t *testing.T) {
	img, _ := encodeImage(testImage())
	img[0] = imageVersion + 1
	if err := testMachine().Restore(io.NopCloser(bytes.NewReader(img))); !errors.Is(err, errNewer) {
		t.Errorf("a newer snapshot: got %v, want %v", err, errNewer)
	}

	form, _ := encodeChange(metadata.Change{Form: &metadata.Form{Site: "x"}})
	newer := bytes.Clone(form)
	newer[0] = changeVersion + 1
	unknown, _ := encode(changeVersion, map[string]any{"at": 1, "newkind": map[string]any{"x": 1}})
	for name, b := range map[string][]byte{"version": newer, "kind": unknown} {
		m := testMachine()
		m.Apply(&raft.Log{Index: 1, Data: form})
		r := m.Apply(&raft.Log{Index: 2, Data: b}).(metadata.Result)
		if r.Err() == nil || m.behind.Load() == nil {
			t.Errorf("a newer %s: got %+v, want an error and the gateway marked as behind", name, r)
		}
		m.Apply(&raft.Log{Index: 3, Data: form})
		if i := m.image.Load().Index; i != 1 {
			t.Errorf("a newer %s: the image has index %d, want 1", name, i)
		}
		if _, err := m.Snapshot(); err == nil {
			t.Errorf("a newer %s: Snapshot succeeded without the change", name)
		}
	}
}

// An invalid change is rejected but still advances the index, in the same way on every gateway.
func TestInvalidChange(t *testing.T) {
	m := testMachine()
	for i, b := range [][]byte{nil, {0}, {changeVersion}, {changeVersion, 0xc1}, []byte("\x01\x81\xa2at\xa1x"), bytes.Repeat([]byte{1}, 100)} {
		r := m.Apply(&raft.Log{Index: uint64(i + 1), Data: b}).(metadata.Result)
		if !errors.Is(r.Err(), metadata.ErrInvalid) || m.image.Load().Index != uint64(i+1) {
			t.Errorf("%x: got %+v, want %v and the next index", b, r, metadata.ErrInvalid)
		}
	}
}

func TestChangeNeedsOneKind(t *testing.T) {
	for _, c := range []metadata.Change{{}, {Form: &metadata.Form{}, Fence: &metadata.Fence{}}} {
		if _, err := encodeChange(c); !errors.Is(err, metadata.ErrInvalid) {
			t.Errorf("%+v: got %v, want %v", c, err, metadata.ErrInvalid)
		}
	}
	big := metadata.Change{PutDrain: &metadata.PutDrain{Cursor: make([]byte, MaxChangeBytes)}}
	if _, err := encodeChange(big); !errors.Is(err, ErrTooLarge) {
		t.Errorf("too large: got %v, want %v", err, ErrTooLarge)
	}
}

func FuzzFrames(f *testing.F) {
	b, _ := appendFrame(nil, &request{ID: 1, Kind: kindPropose, Change: []byte("x"), WaitMS: 5})
	b, _ = appendFrame(b, &response{ID: 1, Result: &metadata.Result{Index: 3, Partition: &metadata.PartitionState{ISR: []metadata.NodeID{1}}}})
	f.Add(b)
	b, _ = appendFrame(nil, &request{ID: 2, Kind: kindInvite, Invite: &promise{Inviter: "a", Members: []string{"a", "b"}}})
	f.Add(b)
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		in := bytes.NewReader(b)
		for {
			var r request
			if readFrame(in, &r) != nil {
				break
			}
			decodeChange(r.Change)
		}
		in = bytes.NewReader(b)
		var a response
		for readFrame(in, &a) == nil {
		}
		if len(b) > 0 {
			m := testMachine()
			m.Apply(&raft.Log{Index: 1, Data: b})
			m.Restore(io.NopCloser(bytes.NewReader(b)))
			checkConfiguration(b)
			decodeEntry(1, b, new(raft.Log))
			decodeSnapshotRecord([]byte("k"), b)
			decodeEntry(1, seal(logKey(1), b), new(raft.Log))
			decodeSnapshotRecord([]byte("k"), seal([]byte("k"), b))
		}
	})
}

// The transport rejects messages that would make raft panic.
func TestInvalidMessages(t *testing.T) {
	g := &raftTransport{filter: noFilter{}}
	good := raft.EncodeConfiguration(toRaftConfiguration([]Server{{"a", "a:1", true}}))
	for _, c := range []struct {
		name     string
		command  any
		rejected bool
	}{
		{"a change", &raft.AppendEntriesRequest{Entries: []*raft.Log{{Type: raft.LogCommand}}}, false},
		{"a configuration", &raft.AppendEntriesRequest{Entries: []*raft.Log{{Type: raft.LogConfiguration, Data: good}}}, false},
		{"a broken configuration", &raft.AppendEntriesRequest{Entries: []*raft.Log{{Type: raft.LogConfiguration, Data: []byte{0xc1}}}}, true},
		{"an unknown type", &raft.AppendEntriesRequest{Entries: []*raft.Log{{Type: 99}}}, true},
		{"an empty entry", &raft.AppendEntriesRequest{Entries: []*raft.Log{nil}}, true},
		{"a snapshot", &raft.InstallSnapshotRequest{Configuration: good}, false},
		{"a broken snapshot", &raft.InstallSnapshotRequest{Configuration: []byte("x")}, true},
	} {
		responses := make(chan raft.RPCResponse, 1)
		rpc := raft.RPC{Command: c.command, RespChan: responses, Reader: bytes.NewReader(nil)}
		if g.rejects(&rpc) != c.rejected || len(responses) == 1 != c.rejected {
			t.Errorf("%s: got %d responses, want rejected: %v", c.name, len(responses), c.rejected)
		}
	}
}
