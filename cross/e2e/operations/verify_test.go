//go:build e2e

package operations

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/verify"
	"cistern/bridge/status"
	"cistern/cross/internal/fakekafka"
	"cistern/gossip/metadata"
)

// awaitReports waits until each gateway has told the upstream that it has drained everything up to now, and has deleted
// the reports under its previous keys. It sets w.finished and w.reports.
func (w *walk) awaitReports(ctx context.Context) error {
	w.finished, w.reports = time.Now(), map[string]*api.Report{}
	for !w.areReportsCurrent() {
		time.Sleep(5 * checkInterval) // each check reads the whole topic
		if err := w.readReports(ctx); err != nil {
			return fmt.Errorf("waiting for reports that are drained up to %s: %w\n%s", w.finished, err, w.dump(nil))
		}
	}
	return nil
}

// readReports sets w.reports to the latest one of each key.
func (w *walk) readReports(ctx context.Context) error {
	values := map[string][]byte{}
	if err := fakekafka.NewReader(w.upstream.Address()).Each(ctx, metadata.StatusStream, func(u fakekafka.Record) { values[u.Key] = u.Value }); err != nil {
		return err
	}
	w.reports = map[string]*api.Report{}
	for key, value := range values {
		if r := new(api.Report); json.Unmarshal(value, r) == nil { // or it is a tombstone
			w.reports[key] = r
		}
	}
	return nil
}

// areReportsCurrent accepts an old report only if an operator has to delete it: that of a replaced disk, or one
// that has returned with a backup.
func (w *walk) areReportsCurrent() bool {
	current := 0
	for _, r := range w.reports {
		switch {
		case r.Delivery.DrainedUpTo.After(w.finished):
			current++
		case w.authorOf(r).diskGeneration == 0 && !w.isRestored:
			return false
		}
	}
	return current == len(w.gateways)
}

func (w *walk) authorOf(r *api.Report) *gateway { return w.gateway(strings.Split(r.Gateway, "-")[1]) }

// hasSilentGateway reports whether an old report, or a member that was not removed, stands for a gateway that may have a backlog.
func (w *walk) hasSilentGateway() bool {
	members := map[string]int{}
	for _, r := range w.reports {
		members[r.ID]++
	}
	return len(w.reports) > len(w.gateways) || w.anyReport(func(r *api.Report) bool { return r.Delivery.Members > members[r.ID] })
}

func (w *walk) anyReport(fits func(*api.Report) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(w.reports)), fits)
}

// recordID is a parsed cistern.id.
type recordID struct {
	log, branch string
	position
}

// position is where a record was stored. Copies of a disk can have different records at one position.
type position struct {
	partition, epoch int32
	offset           int64
}

func (l location) position() position { return position{l.log.Partition, l.epoch, l.offset} }

func idOf(u fakekafka.Record) string {
	for _, h := range u.Headers {
		if h.Key == "cistern.id" {
			return string(h.Value)
		}
	}
	return ""
}

func parseID(text string) (id recordID, err error) {
	fields := strings.NewReplacer("/", " ", ".", " ").Replace(text)
	_, err = fmt.Sscanf(fields, stream+" %d %s %d %s %d", &id.partition, &id.log, &id.epoch, &id.branch, &id.offset)
	id.log = fmt.Sprintf("%s/%d/%s", stream, id.partition, id.log)
	return id, err
}

// stored is a stored record. A message that was stored twice is two of them.
type stored struct {
	record
	position
}

// audit is what the IDs upstream say.
type audit struct {
	records      map[recordID]record
	ids          map[stored]string
	duplicates   int64
	late         []recordID // first arrived after a higher offset of their log
	lateInBranch int64      // those that are out of order even if the log has forked
}

// audit checks that two records upstream have the same ID if and only if they are the same stored record.
func (o *oracle) audit(upstream []fakekafka.Record) (audit, error) {
	a := audit{records: map[recordID]record{}, ids: map[stored]string{}}
	highest := map[string]int64{} // by upstream partition and log, with and without the branch
	for _, u := range upstream {
		r, _ := parseRecord(u.Value)
		id, err := parseID(idOf(u))
		if err != nil {
			return a, fmt.Errorf("%v has the ID %q: %w", r, idOf(u), err)
		}
		log, branch := fmt.Sprint(u.Partition, id.log), fmt.Sprint(u.Partition, path.Dir(idOf(u)))
		other, isRepeated := a.records[id]
		otherID, isSame := a.ids[stored{r, id.position}]
		switch {
		case isRepeated && other != r:
			return a, fmt.Errorf("%v and %v share the ID %s", other, r, idOf(u))
		case isSame && otherID != idOf(u) && !o.mayLackSeed(r):
			return a, fmt.Errorf("%v has the IDs %s and %s, and is stored at %v", r, otherID, idOf(u), o.inventory[r])
		case len(o.inventory[r]) > 0 && !o.isStoredAt(r, id.position):
			return a, fmt.Errorf("%v has the ID %s, but is stored at %v", r, idOf(u), o.inventory[r])
		case isRepeated:
			a.duplicates++
		case id.offset < highest[log]:
			a.late = append(a.late, id)
			if id.offset < highest[branch] {
				a.lateInBranch++
			}
		}
		highest[log], highest[branch] = max(highest[log], id.offset), max(highest[branch], id.offset)
		a.records[id], a.ids[stored{r, id.position}] = r, idOf(u)
	}
	return a, nil
}

// mayLackSeed reports whether r falls under the second case of guarantees.OrphanedDuplicates: its site lost power before
// it had saved the log's seed, from which both the producer ID and the record's ID are derived.
func (o *oracle) mayLackSeed(r record) bool {
	return o.isInDoubt(r) && slices.ContainsFunc(o.inventory[r], func(at location) bool { return generation(at.epoch) < generation(at.lastEpoch) })
}

func (o *oracle) isStoredAt(r record, p position) bool {
	return slices.ContainsFunc(o.inventory[r], func(at location) bool { return at.position() == p })
}

// checkVerify compares the result of `cistern verify` with the upstream and the disks. All gateways must be off.
func (w *walk) checkVerify(ctx context.Context, upstream []fakekafka.Record, arrived records) error {
	a, err := w.audit(upstream)
	if err != nil {
		return err
	}
	w.connect() // the upstream advertises the uplink's address
	r, err := w.programs.Verify(ctx, "--brokers", w.uplink.Address())
	if err != nil {
		return err
	}
	// The gateways were switched off one by one. One that took over in between may have reported its stored cursor.
	if err := w.readReports(ctx); err != nil {
		return err
	}
	s := r.Sites[0] // all gateways have the default site name
	if s.Records != int64(len(a.records)) || s.Duplicates != a.duplicates || s.OutOfOrder < a.lateInBranch {
		err = fmt.Errorf("want %d records, %d duplicates, and at least %d out of order", len(a.records), a.duplicates, a.lateInBranch)
	}
	for _, f := range s.Findings {
		w.note("cistern verify: %s: %s %d-%d %s", f.Kind, f.Log, f.First, f.Last, f.Reason)
		if !w.isTrue(f, a) {
			err = errors.Join(err, fmt.Errorf("false alarm: %+v", f))
		}
	}
	isComplete := r.Outcome == verify.Complete && s.UpTo.After(w.finished)
	if want := len(s.Findings) == 0 && w.areReportsCurrent() && !w.hasSilentGateway(); isComplete != want {
		err = errors.Join(err, fmt.Errorf("complete up to %s: got %t, want %t", w.finished, isComplete, want))
	}
	if logs := w.unaccountedLogs(a); isComplete && len(logs) > 0 {
		err = errors.Join(err, fmt.Errorf("complete, although nothing accounts for the logs %v", logs))
	}
	if err = errors.Join(err, w.checkGapsFound(s.Findings, a, arrived)); err != nil {
		result, _ := json.Marshal(r)
		return fmt.Errorf("cistern verify disagrees: %w\n%s\n%s", err, result, w.dump(upstream))
	}
	return nil
}

// isTrue reports whether a finding is true of each record that it names.
func (w *walk) isTrue(f verify.Finding, a audit) bool {
	if f.Warning == api.DiskMissing {
		return w.hasSilentGateway()
	}
	if f.Warning == api.PartitionLeaderless || strings.Contains(f.Reason, "just after their start") { // no warning, or not at once
		return w.anyReport(func(r *api.Report) bool {
			return slices.ContainsFunc(r.Doubts, func(d api.Doubt) bool { return d.Detail == f.Reason })
		})
	}
	if f.Warning != "" {
		return w.anyReport(func(r *api.Report) bool {
			return slices.ContainsFunc(r.Warnings, func(a api.ActiveWarning) bool { return a.Code == f.Warning })
		})
	}
	if f.Kind == verify.Unknown && strings.Contains(f.Reason, "a copy of its disk") {
		return a.hasForked(f.Log) || slices.ContainsFunc(w.gateways, func(g *gateway) bool { return g.diskGeneration > 0 })
	}
	if f.Kind == verify.Unknown && strings.Contains(f.Reason, "no status report lists this log") {
		return w.unaccountedLogs(a)[f.Log]
	}
	offsets := map[int64]bool{}
	switch f.Kind {
	case verify.Duplicated:
		return true // their total is checked
	case verify.OutOfOrder:
		for _, id := range a.late {
			if id.log == f.Log && covers(f, id.position) {
				offsets[id.offset] = true
			}
		}
	case verify.Missing, verify.Unknown:
		sent := map[verify.Kind]records{verify.Missing: w.seenAtUpstream, verify.Unknown: w.atOldUpstreams}[f.Kind]
		for r := range sent {
			for _, at := range w.inventory[r] {
				if p := at.position(); covers(f, p) && a.ids[stored{r, p}] == "" {
					offsets[p.offset] = true
				}
			}
		}
	}
	return f.Records > 0 && int64(len(offsets)) == f.Records
}

// unaccountedLogs returns the set of logs that have records upstream, but are on no remaining disk and in no report.
// Nothing says where they ended, so `cistern verify` must call them unknown (docs/guides/verify.md). A log that a gateway
// still has is not among them: that gateway has to report it.
func (w *walk) unaccountedLogs(a audit) map[string]bool {
	logs := map[string]bool{}
	for id := range a.records {
		logs[id.log] = true
	}
	for id, r := range a.records {
		for _, at := range w.inventory[r] {
			isInUse := slices.ContainsFunc(w.gateways, func(g *gateway) bool { return g.topic() == at.disk })
			if isInUse && at.position() == id.position {
				delete(logs, id.log)
			}
		}
	}
	for _, r := range w.reports {
		for _, ledger := range r.Delivery.Logs {
			delete(logs, ledger.Log)
		}
	}
	return logs
}

// hasForked reports whether two branches of a log have the same offset.
func (a audit) hasForked(log string) bool {
	offsets, records := map[int64]bool{}, 0
	for id := range a.records {
		if id.log == log {
			offsets[id.offset] = true
			records++
		}
	}
	return len(offsets) < records
}

func covers(f verify.Finding, p position) bool {
	isInPartition := strings.HasPrefix(f.Log, fmt.Sprintf("%s/%d/", stream, p.partition))
	return isInPartition && f.First <= p.offset && p.offset <= f.Last
}

// checkGapsFound checks that there is a finding for each absent record that precedes an arrived one in some log.
func (o *oracle) checkGapsFound(findings []verify.Finding, a audit, arrived records) error {
	logOf := func(at location) location { return location{disk: at.disk, log: at.log} }
	highest := map[location]int64{}
	for id, r := range a.records {
		for _, at := range o.inventory[r] {
			if at.position() == id.position {
				highest[logOf(at)] = max(highest[logOf(at)], at.offset)
			}
		}
	}
	for r, locations := range o.inventory {
		for _, at := range locations {
			isFound := slices.ContainsFunc(findings, func(f verify.Finding) bool { return covers(f, at.position()) })
			if !arrived.has(r) && at.offset < highest[logOf(at)] && !isFound {
				return fmt.Errorf("%v is not upstream, but no finding covers %v", r, at)
			}
		}
	}
	return nil
}

// dump describes the input of `cistern verify`: the runs of consecutive IDs, and the last reports.
func (w *walk) dump(upstream []fakekafka.Record) string {
	var text strings.Builder
	var next recordID
	for _, u := range upstream {
		if id, _ := parseID(idOf(u)); id != next {
			fmt.Fprintf(&text, "-%d\npartition %d: %s", next.offset-1, u.Partition, idOf(u))
			next = id
		}
		next.offset++
	}
	fmt.Fprintf(&text, "-%d\n", next.offset-1)
	for key, r := range w.reports {
		delivery, _ := json.Marshal(r.Delivery)
		fmt.Fprintf(&text, "%s: %s\n", key, delivery)
	}
	_, all, _ := strings.Cut(text.String(), "\n")
	return all
}

// A log may be unknown to `cistern verify` only if no gateway could have reported it, and none has.
func TestUnaccountedLogs(t *testing.T) {
	const log, erased, inUse = stream + "/0/1", "a0", "a1"
	for name, c := range map[string]struct {
		copies         []location
		isListed, want bool
	}{
		"erased":                  {copies: []location{{disk: erased}}, want: true},
		"message is stored again": {copies: []location{{disk: erased}, {disk: inUse, offset: 7}}, want: true},
		"a copy remains":          {copies: []location{{disk: erased}, {disk: inUse}}},
		"a report remains":        {copies: []location{{disk: erased}}, isListed: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := record{erased, 1}
			report := new(api.Report)
			if c.isListed {
				report.Delivery.Logs = []status.Ledger{{Log: log}}
			}
			w := walk{oracle: newOracle(), gateways: []*gateway{{id: "a", diskGeneration: 1}}, reports: map[string]*api.Report{"a": report}}
			w.inventory[r] = c.copies
			if got := w.unaccountedLogs(audit{records: map[recordID]record{{log: log}: r}})[log]; got != c.want {
				t.Errorf("the log is unaccounted for: %t, want %t", got, c.want)
			}
		})
	}
}
