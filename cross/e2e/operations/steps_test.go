//go:build e2e

package operations

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// maxGateways is the maximum number of gateways.
const maxGateways = 4

// operation is one thing that an operator does, or a power cut.
type operation struct {
	name        string
	weight      int                      // the probability is proportional to this; 0 for TestSteps only
	description string                   // with %s for each argument
	choices     func(w *walk) [][]string // possible lists of arguments; nil if the operation is not possible now
	do          func(ctx context.Context, w *walk, args []string) error
}

var operations = []operation{
	{"records", 12, "each running gateway acknowledges %s more records", counts, ackRecords},
	{"uplink-down", 4, "the uplink is cut", whenConnected, func(_ context.Context, w *walk, _ []string) error {
		w.connected = false
		w.uplink.Cut()
		return nil
	}},
	{"uplink-up", 4, "the uplink works again", whenCut, func(_ context.Context, w *walk, _ []string) error {
		w.connect()
		return nil
	}},
	{"power-off", 3, "gateway %s loses power", running, each(func(_ context.Context, g *gateway) error { return g.cutPower() })},
	{"shut-down", 1, "gateway %s is shut down", running, each(func(_ context.Context, g *gateway) error { return g.shutDown() })},
	{"drain", 0, "gateway %s is shut down once it has no backlog", running, each(drainAndShutDown)},
	{"start", 6, "gateway %s is started", stopped, each(func(ctx context.Context, g *gateway) error { return g.start(ctx) })},
	{"copy-disk", 3, "the disk of gateway %s is copied for a new gateway, %s", diskClones, cloneDisk},
	{"save-image", 3, "an image of the disk of gateway %s is saved", all, each(saveImage)},
	{"restore-image", 3, "the disk of gateway %s is replaced by image %s", imagesFor, restoreImage},
	{"empty-disk", 1, "gateway %s gets an empty disk", all, each(wipe)},
	{"swap-disks", 2, "gateways %s and %s get each other's disks", pairs, swap},
	{"rename", 1, "gateway %s gets another name", all, each(rename)},
	{"new-address", 1, "gateway %s gets another address", all, each(changeAddress)},
	{"new-gateway", 2, "a new gateway, %s, is set up", newID, func(ctx context.Context, w *walk, args []string) error {
		g, err := w.newGateway(args[0])
		if err != nil {
			return err
		}
		return g.start(ctx)
	}},
	{"form-site", 2, "all gateways form the site %s, and each acknowledges a record", newSites, formSite},
	{"join-site", 3, "gateway %s forgets its site if it has one (cistern site remove), and gets the [site] table and the key of site %s", joiners, join},
	{"leave-site", 1, "the [site] table is removed from the configuration of gateway %s", members, each(leave)},
	{"forget-site", 1, "cistern site remove is run on gateway %s", members, each(forget)},
	{"delete-raft", 1, "quorum/raft.db is deleted from the disk of gateway %s", members, each(removeRaft)},
	{"back-up-upstream", 2, "a backup of the upstream is made", always, backUp},
	{"restore-upstream", 2, "the upstream is restored from its backup", whenBackedUp, restoreUpstream},
	{"replace-upstream", 1, "the upstream is replaced by another, empty cluster", always, replaceUpstream},
	{"change-key", 1, "the key of site %s is changed, one gateway after the other", sites, changeKey},
	{"delete-topic", 1, "the upstream Kafka topic is deleted, and created again", always, deleteTopic},
}

// step is the name of an operation with its arguments, like "copy-disk a b".
type step []string

func (s step) String() string { return strings.Join(s, " ") }

func (s step) operation() (*operation, error) {
	i := slices.IndexFunc(operations, func(o operation) bool { return len(s) > 0 && o.name == s[0] })
	if i < 0 {
		return nil, fmt.Errorf("no such operation: %q", s)
	}
	return &operations[i], nil
}

// describe describes the step for someone who wants to reproduce it by hand.
func (s step) describe() string {
	o, err := s.operation()
	if err != nil {
		return err.Error()
	}
	args := make([]any, len(s)-1)
	for i := range args {
		args[i] = s[i+1]
	}
	return fmt.Sprintf(o.description, args...)
}

// perform performs a step. It returns false if the step is not possible, because an earlier
// one was left out.
func (w *walk) perform(ctx context.Context, s step) (done bool, err error) {
	o, err := s.operation()
	if err != nil {
		return false, err
	}
	if !slices.ContainsFunc(o.choices(w), func(args []string) bool { return slices.Equal(args, s[1:]) }) {
		return false, nil
	}
	return true, o.do(ctx, w, s[1:])
}

func always(*walk) [][]string { return [][]string{{}} }

// when returns an empty list of arguments if the operation is possible, else nil.
func when(isPossible bool) [][]string {
	if isPossible {
		return [][]string{{}}
	}
	return nil
}

func whenConnected(w *walk) [][]string { return when(w.connected) }

func whenCut(w *walk) [][]string { return when(!w.connected) }

func whenBackedUp(w *walk) [][]string { return when(w.backup != "") }

func counts(*walk) [][]string { return [][]string{{"1"}, {"5"}, {"20"}, {"60"}} }

// choose returns the IDs of the matching gateways, each as a single-argument list.
func (w *walk) choose(fits func(*gateway) bool) (args [][]string) {
	for _, g := range w.gateways {
		if fits(g) {
			args = append(args, []string{g.id})
		}
	}
	return args
}

func all(w *walk) [][]string { return w.choose(func(*gateway) bool { return true }) }

func running(w *walk) [][]string { return w.choose(func(g *gateway) bool { return g.isOn }) }

func stopped(w *walk) [][]string { return w.choose(func(g *gateway) bool { return !g.isOn }) }

func diskClones(w *walk) (args [][]string) {
	if len(w.gateways) == maxGateways {
		return nil
	}
	next := string(rune('a' + len(w.gateways)))
	for _, g := range w.gateways {
		args = append(args, []string{g.id, next})
	}
	return args
}

func newID(w *walk) [][]string {
	if len(w.gateways) == maxGateways {
		return nil
	}
	return [][]string{{string(rune('a' + len(w.gateways)))}}
}

func newSites(w *walk) [][]string {
	if len(w.gateways) < 2 || len(w.members("")) < len(w.gateways) {
		return nil
	}
	return [][]string{{"x"}, {"y"}}
}

func sites(w *walk) (args [][]string) {
	for _, site := range []string{"x", "y"} {
		if len(w.members(site)) > 0 {
			args = append(args, []string{site})
		}
	}
	return args
}

func members(w *walk) [][]string { return w.choose(func(g *gateway) bool { return g.site != "" }) }

func joiners(w *walk) (args [][]string) {
	for _, site := range []string{"x", "y"} {
		for _, g := range w.gateways {
			if g.site != site {
				args = append(args, []string{g.id, site})
			}
		}
	}
	return args
}

func imagesFor(w *walk) (args [][]string) {
	for _, g := range w.gateways {
		for i := range w.images {
			args = append(args, []string{g.id, strconv.Itoa(i + 1)})
		}
	}
	return args
}

func pairs(w *walk) (args [][]string) {
	for i, g := range w.gateways {
		for _, other := range w.gateways[i+1:] {
			args = append(args, []string{g.id, other.id})
		}
	}
	return args
}

// each returns a do function for an operation on one gateway.
func each(do func(ctx context.Context, g *gateway) error) func(context.Context, *walk, []string) error {
	return func(ctx context.Context, w *walk, args []string) error { return do(ctx, w.gateway(args[0])) }
}

func ackRecords(ctx context.Context, w *walk, args []string) error {
	n, err := strconv.Atoi(args[0])
	if err != nil {
		return err
	}
	for _, g := range w.gateways {
		if g.isServing() {
			if err := g.awaitRecords(ctx, n); err != nil {
				return err
			}
		}
	}
	return nil
}
