package site

import (
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// testDisk is the disk of a gateway in a site, with the stream mqtt.
type testDisk struct {
	Dir
	t *testing.T
}

var mqtt0 = metadata.PartitionID{Stream: "mqtt"}

func newTestDisk(t *testing.T) *testDisk {
	d := &testDisk{Dir: openDir(t), t: t}
	await.NoError(t, d.Store.PutStream(d.Config.Streams[0]))
	await.NoError(t, (&logOwner{IsSite: true, Site: "x"}).save(d.Store.State()))
	return d
}

// register notes a registration with this incarnation.
func (d *testDisk) register(incarnation uint64, unclean bool) {
	o, err := loadOwner(d.Store.State())
	await.NoError(d.t, err)
	putRun(d.Store.State(), &metadata.Register{StoreID: d.storeName(&o), StoreIncarnation: incarnation, Unclean: unclean})
}

func (d *testDisk) append(id metadata.PartitionID, records int) *segstore.Log {
	log := d.Store.Log(id)
	for range records {
		b := batch.NewBuilder(metadata.CodecNone)
		_, err := b.Append(&batch.Record{Value: []byte("v")})
		await.NoError(d.t, err)
		one, err := b.AppendTo(nil, batch.NoProducer)
		await.NoError(d.t, err)
		_, err = d.Store.Commit(segstore.Entry{Log: log, Batch: one})
		await.NoError(d.t, err)
	}
	return log
}

func (d *testDisk) orphanAll() { await.NoError(d.t, d.claimLogsStandalone()) }

// The site knows that the missing disk has registered with incarnation 20, and had 3 records.
func TestOnlyTheMissingDiskDisprovesALoss(t *testing.T) {
	for name, c := range map[string]struct {
		incarnations []uint64
		records      int
		lostRecords  bool // before its last registration
		isOther      bool
		want         bool
	}{
		"the disk":                              {incarnations: []uint64{10, 20}, records: 3, want: true},
		"it has run without the site":           {incarnations: []uint64{20, 30, 40}, records: 5, want: true},
		"an empty disk":                         {},
		"another disk":                          {incarnations: []uint64{20}, records: 3, isOther: true},
		"an older image, started several times": {incarnations: []uint64{10, 21, 30}, records: 3},
		"a copy of the running gateway":         {incarnations: []uint64{20, 30}, records: 2},
		"it has lost records since":             {incarnations: []uint64{20, 30}, records: 3, lostRecords: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := newTestDisk(t)
			missing := metadata.MissingDisk{Logs: metadata.Logs{Store: diskID(d.Store), Incarnation: 20}, MinOffsets: 3}
			if c.isOther {
				d = newTestDisk(t)
			}
			for i, incarnation := range c.incarnations {
				d.register(incarnation, c.lostRecords && i == len(c.incarnations)-1)
			}
			d.append(mqtt0, c.records)
			d.orphanAll()
			if got := d.isDisk(missing); got != c.want {
				t.Errorf("got %t, want %t", got, c.want)
			}
			if d.isDisk(metadata.MissingDisk{}) {
				t.Error("it disproves a loss that names no disk")
			}
		})
	}
}

// After an unclean election, the records of the missing disk take several steps to the upstream.
func TestOldRecordsMustBeDrained(t *testing.T) {
	const self = 1
	d := newTestDisk(t)
	log := d.append(mqtt0, 3)
	image := metadata.NewImage()
	image.Streams["mqtt"] = &metadata.StreamState{Partitions: []metadata.PartitionState{{ISR: []metadata.NodeID{2}, UncleanEpoch: 5}}}
	check := func(when string, want bool) {
		t.Helper()
		if got := hasDrainedOldRecords(d.Store, image, self); got != want {
			t.Errorf("%s: got %t, want %t", when, got, want)
		}
	}
	check("before the logs are compared", false)
	image.Partition(mqtt0).ISR = []metadata.NodeID{2, self}
	check("if the leader has the same records", true)

	d.orphanAll()
	check("if they are orphaned", false)
	adopted, err := d.Store.PrepareAdoption(log.Partition().Stream)
	await.NoError(t, err)
	check("while they are offered", false)
	image.Streams[adopted] = &metadata.StreamState{}
	image.Drains[log.Partition()] = metadata.Drain{Backlog: 1}
	check("once they are adopted", false)
	image.Drains[log.Partition()] = metadata.Drain{}
	check("once they are drained", true)

	siteOnly := metadata.DefaultStreamConfig("local")
	siteOnly.SiteOnly = true
	await.NoError(t, d.Store.PutStream(siteOnly))
	d.append(metadata.PartitionID{Stream: "local"}, 1)
	_, err = d.Store.OrphanStream("local")
	await.NoError(t, err)
	check("if some are never drained", false)
}
