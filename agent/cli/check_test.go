package cli

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// commitRecord commits a batch with one record of the topic a/b.
func commitRecord(t *testing.T, store *segstore.Store, log *segstore.Log, value string) {
	t.Helper()
	b := batch.NewBuilder(metadata.CodecNone)
	_, err := b.Append(&batch.Record{Key: []byte("a/b"), Value: []byte(value)})
	await.NoError(t, err)
	one, err := b.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	entries, err := store.Commit(segstore.Entry{Log: log, Batch: one})
	await.NoError(t, err)
	await.NoError(t, entries[0].Err)
}

// A lost record that was fetched from another replica is listed as repaired, not as damage.
func TestCheckListsRepairedRecords(t *testing.T) {
	s := newScript(t)
	dir := filepath.Join(s.dir, "cistern-data")
	open := func() (*segstore.Store, *segstore.Log) {
		store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 32 << 20, SegmentBytes: segstore.MinSegmentBytes})
		if err == nil {
			err = store.PutStream(metadata.DefaultStreamConfig("mqtt"))
		}
		await.NoError(t, err)
		return store, store.Log(metadata.PartitionID{Stream: "mqtt"})
	}
	store, log := open()
	for i := range 40 {
		commitRecord(t, store, log, fmt.Sprintf("number %d. %0*d", i, segstore.MinSegmentBytes/30, 0))
	}
	replica, err := log.Read(5, nil, 1) // the batch as another gateway has it
	if err = errors.Join(err, store.Close()); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "segments", "00000000.seg")
	journal, err := os.ReadFile(path)
	at := bytes.Index(journal, []byte("number 5."))
	if err != nil || at < 0 {
		t.Fatal(err, at)
	}
	s.run("lost", fmt.Sprintf(`
flip cistern-data/segments/00000000.seg %d
! cistern check
exit 4
stdout 'records 5 to 5 can.t be read .*00000000\.seg'
cistern dump
! stdout UNPACKED
`, at))
	store, log = open()
	_, err = log.Patch(replica)
	await.NoError(t, errors.Join(err, store.Close()))
	s.run("repaired", `
cistern check
stdout ': all damage is repaired$'
stdout '^repaired:$'
stdout 'records 5 to 5 can.t be read .*00000000\.seg'
cistern check --json
stdout '"repaired": \[$'
cistern dump
stdout '^FILE +PARTITION +STATE +OFFSETS +UNPACKED +SIZE$'
stdout '00000000\.pack +mqtt/0 +patch +5 to 5 +[\d.]+K +[\d.]+[KB]$'
cistern dump cistern-data/segments/00000000.pack
stdout '^batch, \d+ bytes .*offsets 5 to 5, epoch 0, none$'
cistern dump cistern-data/segments/00000000.pack --records
stdout 'a/b  number 5\.'
cistern dump --json
flip cistern-data/segments/00000000.pack 170
! cistern check
exit 4
stdout 'records 5 to 5 can.t be read .*00000000\.pack'
! cistern dump cistern-data/segments/00000000.pack
exit 4
stderr 'records 5 to 5 can.t be read'
! cistern dump cistern-data/segments/99999999.pack
stderr 'no such file'
`)
}

func TestCheckAndDumpMarkParkedBatches(t *testing.T) {
	dir := t.TempDir()
	store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 32 << 20, SegmentBytes: 4 << 20})
	await.NoError(t, err)
	parked := metadata.DefaultStreamConfig(metadata.ParkedPrefix + "mqtt")
	await.NoError(t, store.PutStream(parked))
	commitRecord(t, store, store.Log(metadata.PartitionID{Stream: parked.Name}), "one")
	await.NoError(t, store.Close())
	s := newScript(t)
	await.NoError(t, os.Rename(dir, filepath.Join(s.dir, "cistern-data")))
	s.run("parked", strings.TrimSpace(`
cistern check
stdout '^mqtt/0 \(parked\) +0 +1 +1 +0$'
cistern check --json
stdout '"cistern.parked.mqtt/0"'
cistern dump cistern-data/segments/00000000.seg
stdout ' mqtt/0 \(parked\) offsets 0 to 0'
cistern dump cistern-data/segments/00000000.seg --json
stdout '"partition":"cistern.parked.mqtt/0"'
`))
}

// The check tries the upstream of the file, or that of the site's config. A failure there has an exit status
// of its own.
func TestCheckTriesUpstream(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "cistern.toml")
	configure := func(more string) {
		await.NoError(t, os.WriteFile(file, []byte("[gateway]\nsite = 'plant'\ndata = 'data'\n[[mqtt.listener]]\naddress = '127.0.0.1:0'\n[status]\nhttp = ''\n"+more), 0o644))
	}
	upstream := kafkaUpstream(t)
	configure(upstream + "[downlink]\ntopic = 'commands'\n")
	expectRun(t, "", exitOK, `(?s)topic mqtt .*topic cistern-receipts.plant\n.*topic cistern.status .*topic commands .*\n\nGuarantee: exactly-once`, "check", "--config", file)

	closed := fmt.Sprintf("127.0.0.1:%d", porttest.Number(t))
	configure(fmt.Sprintf("[uplink.mqtt]\nurl = 'mqtt://%s'\n", closed))
	expectRun(t, "", exitUpstream, `(?s)is fine\n.*\nFAILED +connection .*fix: .*\nGuarantee: unknown`, "check", file)
	expectRun(t, "", exitOK, `Not checked: whether the upstream`, "check", file, "--offline")
	configure(upstream + fmt.Sprintf("[uplink.proxy]\nurl = 'http://%s'\n", closed))
	expectRun(t, "", exitUpstream, `(?s)\nFAILED +connection +.*proxy.*fix: check \[uplink.proxy\]`, "check", file)

	configure("")
	await.NoError(t, os.MkdirAll(filepath.Join(dir, "data", "settings"), 0o700))
	await.NoError(t, os.WriteFile(filepath.Join(dir, "data", "settings", "site.toml"), []byte(upstream), 0o600))
	expectRun(t, "", exitOK, `Guarantee: exactly-once`, "check", file)
}
