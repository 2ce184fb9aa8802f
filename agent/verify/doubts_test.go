package verify

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/agent/health/warn"
	"cistern/bridge/status"
	"cistern/gossip/base/docgen"
	"cistern/gossip/metadata"
)

// TestDoubts runs the scenarios in testdata/doubts, and compares the three answers to "is everything delivered?" with
// those in the file. `make docs` rewrites them. A scenario has these commands, in which NAMES is a list such as g1,g2:
//
//	site NAMES            starts healthy gateways; a single one is standalone. Kafka has their 100 records
//	set NAMES JSON        merges JSON into their status
//	partition NAMES JSON  merges JSON into the status of their only partition
//	heal NAMES            undoes both
//	kafka RANGES          sets the records that Kafka has; see parseRecords
//	lose FIRST LAST       has the drain omit these offsets as lost
//	old NAMES             makes them report like version 0.10.0
//	report NAMES          has them report, as they do every two minutes
//	stop NAME             has it report its shutdown
//	kill NAME             tells the other gateways that it is dead
//	replace NAME [AGE]    gives it an empty disk, with which it claims to have started AGE ago
//	delete KEY            produces a tombstone
//	wait DURATION         lets time pass
//	ask NAME [UNTIL]      prints NAME's status, and the results of `cistern fleet` and `cistern verify`
//
// Times are given since the start. The answers follow their command, indented.
func TestDoubts(t *testing.T) {
	paths, err := filepath.Glob("testdata/doubts/*.txt")
	if err != nil || len(paths) == 0 {
		t.Fatalf("got the scenarios %q, %v", paths, err)
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			text, err := os.ReadFile(path)
			must(t, err)
			title, script, _ := strings.Cut(string(text), "\n")
			w := &world{t: t, now: worldStart, history: History{}, inKafka: "a0-99", ledger: drained("a0-99")}
			for line := range strings.Lines(script) {
				if strings.HasPrefix(line, " ") {
					continue
				}
				w.out.WriteString(line)
				if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
					w.run(line)
				}
			}
			docgen.Compare(t, path, title, w.out.String())
		})
	}
}

// worldStart is after all records.
var worldStart = timeOf(200)

// world is the state of a scenario.
type world struct {
	t        *testing.T
	out      strings.Builder
	now      time.Time
	gateways []*gateway
	fleet    fleet.Fleet
	history  History
	inKafka  string
	ledger   status.Ledger
}

type gateway struct {
	name           string
	disk           int
	started        time.Time
	isOld, isThere bool
	status         *api.Document
}

func (w *world) run(line string) {
	command, rest, _ := strings.Cut(line, " ")
	first, argument, _ := strings.Cut(rest, " ")
	switch command {
	case "site":
		for name := range strings.SplitSeq(first, ",") {
			w.gateways = append(w.gateways, &gateway{name: name, disk: 1, started: w.now.Add(-time.Hour), isThere: true})
		}
		w.run("heal " + first)
	case "kafka":
		w.inKafka = rest
	case "lose":
		from, to := w.number(first), w.number(argument)+1
		omitted(status.OmittedLost, from, to, to-from)(&w.ledger)
	case "delete":
		w.fleet.Add(first, nil, w.now)
	case "wait":
		w.now = w.now.Add(w.duration(first))
	default:
		for name := range strings.SplitSeq(first, ",") {
			i := slices.IndexFunc(w.gateways, func(g *gateway) bool { return g.name == name })
			if i < 0 {
				w.t.Fatalf("%s: there is no gateway %q", line, name)
			}
			w.runOn(w.gateways[i], command, argument)
		}
	}
}

func (w *world) runOn(g *gateway, command, argument string) {
	merge := func(into any) {
		decoder := json.NewDecoder(strings.NewReader(argument))
		decoder.DisallowUnknownFields()
		must(w.t, decoder.Decode(into))
	}
	switch command {
	case "set":
		merge(g.status)
	case "partition":
		merge(&g.status.Streams[0].Partitions[0])
	case "heal":
		g.status = w.healthy(g)
	case "old":
		g.isOld = true
	case "report":
		w.report(g, 2*time.Minute)
	case "stop":
		w.report(g, 0)
		w.leave(g, api.MemberLeft)
	case "kill":
		w.leave(g, api.MemberDead)
	case "replace":
		g.disk++
		g.started = w.now.Add(-w.duration(cmp.Or(argument, "0s")))
		g.isThere = true
		g.status = w.healthy(g)
	case "ask":
		w.ask(g, argument)
	default:
		w.t.Fatalf("there is no command %q", command)
	}
}

func (w *world) number(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	must(w.t, err)
	return n
}

func (w *world) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	must(w.t, err)
	return d
}

func (w *world) healthy(self *gateway) *api.Document {
	d := &api.Document{
		Gateway: api.Gateway{Site: "plant", Name: self.name, ID: fmt.Sprint(self.disk), Started: self.started, UptimeSeconds: 3600},
		Uplink:  status.Uplink{State: status.UplinkUp, Kind: "kafka"},
		Storage: api.Storage{CapacityBytes: 1 << 30},
		Streams: []api.Stream{{Name: "mqtt", Partitions: make([]api.Partition, 1)}},
	}
	if len(w.gateways) == 1 {
		return d
	}
	d.Site = &api.Site{Formed: true, Quorum: api.Quorum{HasQuorum: true}}
	for i, g := range w.gateways {
		d.Site.Members = append(d.Site.Members, api.Member{Name: g.name, ID: metadata.NodeID(i + 1), Self: g == self, State: api.MemberAlive, Voter: true})
	}
	all := d.Site.Alive()
	d.Site.Quorum.Voters = all
	d.Streams[0].Partitions[0].Replication = api.Replication{Leader: all[0], Replicas: all, ISR: slices.Clone(all), WantedCopies: len(all)}
	return d
}

func (w *world) leave(gone *gateway, state string) {
	gone.isThere = false
	for _, g := range w.gateways {
		if g != gone {
			g.status.Site.Member(gone.name).State = state
		}
	}
}

// document returns a gateway's status, with the warnings that it has once their grace periods are over.
func (w *world) document(g *gateway) *api.Document {
	now := w.now.Add(-api.ElectionGrace)
	h := warn.Health{Now: func() time.Time { return now }}
	facts := &warn.Facts{Document: g.status}
	h.Update(facts)
	now = w.now
	g.status.Health = h.Update(facts)
	g.status.Delivery = api.Delivery{DrainedUpTo: w.now}
	if g.disk == 1 {
		g.status.Delivery.Logs = []status.Ledger{w.ledger}
	}
	return g.status
}

func (w *world) report(g *gateway, next time.Duration) {
	r := digest.NewReport(w.document(g), next)
	r.Time = w.now
	if g.isOld {
		r.Doubts = nil
	}
	value, err := json.Marshal(r)
	must(w.t, err)
	w.fleet.Add(r.Key(), value, w.now)
	w.history.Add(r)
}

func (w *world) ask(asked *gateway, until string) {
	var others []*api.Document
	for _, g := range w.gateways {
		if g != asked && g.isThere {
			others = append(others, w.document(g))
		}
	}
	site := fleet.SiteView(w.document(asked), others)
	w.print("status", "%s%s", site.Summary.Text, codes(&site))

	view := w.fleet.View(w.now, "")
	own := &view.Sites[0]
	w.print("fleet", "%s%s", own.Summary.Text, codes(&view))
	w.print("", "complete up to %s", completeText(own.Completeness))
	for _, d := range own.Doubts {
		d.Detail = ""
		d.Since = time.Time{}
		value, err := json.Marshal(d)
		must(w.t, err)
		w.print("", "doubt %s", strings.Replace(string(value), `,"detail":""`, "", 1))
	}

	c := Config{Kafka: (&scenario{new: w.inKafka}).startKafka(w.t), Fleet: &view, History: w.history}
	if until != "" {
		c.Until = worldStart.Add(w.duration(until))
	}
	result, err := Run(w.t.Context(), c)
	must(w.t, err)
	w.print("verify", "%s", summary(result))
	w.print("", "complete up to %s", completeText(result.Sites[0].Completeness))

	// These hold whatever the file says.
	if result.Sites[0].UpTo.After(own.UpTo) {
		w.t.Errorf("verify is complete up to %s, and fleet only up to %s", result.Sites[0].UpTo, own.UpTo)
	}
	admitsLoss := strings.HasSuffix(site.Summary.Safety, " lost.") && !strings.HasSuffix(site.Summary.Safety, " is lost.")
	if admitsLoss && own.UpTo.Equal(w.now) {
		w.t.Errorf("the status says %q, but fleet calls the site complete", site.Summary.Text)
	}
}

func (w *world) print(label, format string, args ...any) {
	if label != "" {
		label += ":"
	}
	fmt.Fprintf(&w.out, "  %-7s %s\n", label, fmt.Sprintf(format, args...))
}

func codes(v *fleet.View) (text string) {
	for _, p := range v.Problems {
		text += " [" + string(p.Code) + "]"
	}
	return text
}

func completeText(c fleet.Completeness) string {
	text := ""
	if !c.UpTo.IsZero() {
		text = c.UpTo.Sub(worldStart).String()
	}
	text = cmp.Or(text, "unknown")
	if c.Note != "" {
		text += " (" + c.Note + ")"
	}
	return text
}
