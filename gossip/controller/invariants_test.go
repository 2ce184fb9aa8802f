package controller

import (
	"testing"

	"cistern/gossip/metadata"
)

// TestValidateImage breaks each invariant of a valid image.
func TestValidateImage(t *testing.T) {
	type state = metadata.PartitionState
	member := func(n metadata.NodeID, f func(m *metadata.Member)) func(*metadata.Image, *state) {
		return func(img *metadata.Image, _ *state) {
			m := img.Members[n]
			f(&m)
			img.Members[n] = m
		}
	}
	for name, damage := range map[string]func(img *metadata.Image, p *state){
		"mismatched ID":                     member(1, func(m *metadata.Member) { m.ID = 2 }),
		"unused ID":                         func(img *metadata.Image, _ *state) { img.NextID = 3 },
		"no incarnation":                    member(1, func(m *metadata.Member) { m.Incarnation = 0 }),
		"duplicate name":                    member(1, func(m *metadata.Member) { m.Name = "b" }),
		"too many bridges":                  func(img *metadata.Image, _ *state) { img.Bridges = manyBridges() },
		"bridge read by an unknown gateway": func(img *metadata.Image, _ *state) { img.Bridges["x"] = 9 },
		"drain without partition":           func(img *metadata.Image, _ *state) { img.Drains[part("x", 0)] = metadata.Drain{} },
		"drain of a later epoch":            func(img *metadata.Image, _ *state) { img.Drains[s0] = metadata.Drain{LeaderEpoch: 9} },
		"unknown drainer":                   func(img *metadata.Image, _ *state) { img.Drains[s0] = metadata.Drain{Node: 9} },
		"drained by NoNode":                 func(img *metadata.Image, _ *state) { img.Drains[s0] = metadata.Drain{Node: metadata.NoNode} },
		"drain assigned to the leader":      func(img *metadata.Image, _ *state) { img.Drains[s0] = metadata.Drain{Node: 1} },
		"clock of a later change":           func(img *metadata.Image, _ *state) { img.Clocks["x"] = metadata.Clock{Index: img.Index + 1} },
		"two clocks of one change": func(img *metadata.Image, _ *state) {
			img.Clocks["x"], img.Clocks["y"] = metadata.Clock{}, metadata.Clock{}
		},
		"mismatched stream name":     func(img *metadata.Image, _ *state) { img.Streams["x"] = img.Streams["s"] },
		"missing partition":          func(img *metadata.Image, _ *state) { img.Streams["s"].Config.Partitions = 2 },
		"unknown replica":            func(_ *metadata.Image, p *state) { p.Replicas[2] = 9 },
		"duplicate replica":          func(_ *metadata.Image, p *state) { p.Replicas[2] = 1 },
		"no replicas":                func(_ *metadata.Image, p *state) { *p = state{Leader: metadata.NoNode} },
		"in sync, but not a replica": func(_ *metadata.Image, p *state) { p.Replicas = p.Replicas[:2] },
		"duplicate in-sync replica":  func(_ *metadata.Image, p *state) { p.ISR[2] = 1 },
		"fenced and in sync":         member(3, func(m *metadata.Member) { m.Fenced = true }),
		"fenced and leads": func(img *metadata.Image, p *state) {
			p.ISR = p.ISR[:1]
			m := img.Members[1]
			m.Fenced = true
			img.Members[1] = m
		},
		"leads, not in sync":                    func(_ *metadata.Image, p *state) { p.ISR = p.ISR[1:] },
		"no leader":                             func(_ *metadata.Image, p *state) { p.Leader = metadata.NoNode },
		"no last ISR":                           func(_ *metadata.Image, p *state) { p.ISR, p.Leader = nil, metadata.NoNode },
		"both LastISR and ISR":                  func(_ *metadata.Image, p *state) { p.LastISR = []metadata.NodeID{1} },
		"adding a node that is not a replica":   func(_ *metadata.Image, p *state) { p.Adding = []metadata.NodeID{9} },
		"adding and removing one replica":       func(_ *metadata.Image, p *state) { p.Adding, p.Removing = p.Replicas[:1], p.Replicas[:1] },
		"removing all replicas":                 func(_ *metadata.Image, p *state) { p.Removing = p.Replicas },
		"adding all replicas":                   func(_ *metadata.Image, p *state) { p.Adding = p.Replicas },
		"removing a node that is not a replica": func(_ *metadata.Image, p *state) { p.Removing = []metadata.NodeID{9} },
	} {
		t.Run(name, func(t *testing.T) {
			img := deepClone(newThreeNodeSite(t).img)
			p := &img.Streams["s"].Partitions[0]
			*p = p.Clone()
			if err := ValidateImage(img); err != nil {
				t.Fatal(err)
			}
			damage(img, p)
			if ValidateImage(img) == nil {
				t.Fatalf("ValidateImage accepted %+v", *p)
			}
		})
	}
}

func manyBridges() map[string]metadata.NodeID {
	out := map[string]metadata.NodeID{}
	for i := range MaxBridges + 1 {
		out[string(rune('a'+i))] = 1
	}
	return out
}

// TestValidateStep breaks each rule for two consecutive images.
func TestValidateStep(t *testing.T) {
	type state = metadata.PartitionState
	for name, step := range map[string]func(img *metadata.Image, p *state){
		"NextID decreases":                      func(img *metadata.Image, _ *state) { img.NextID-- },
		"site changes":                          func(img *metadata.Image, _ *state) { img.Site = "other" },
		"incarnation decreases":                 func(img *metadata.Image, _ *state) { m := img.Members[1]; m.Incarnation--; img.Members[1] = m },
		"gateway renamed":                       func(img *metadata.Image, _ *state) { m := img.Members[1]; m.Name = "z"; img.Members[1] = m },
		"missing partitions":                    func(img *metadata.Image, _ *state) { img.Streams["s"].Partitions = nil },
		"leader epoch decreases":                func(_ *metadata.Image, p *state) { p.LeaderEpoch--; p.PartitionEpoch++ },
		"leader epoch increases by 2":           func(_ *metadata.Image, p *state) { p.LeaderEpoch += 2; p.PartitionEpoch++ },
		"partition epoch decreases":             func(_ *metadata.Image, p *state) { p.PartitionEpoch-- },
		"change without a partition epoch":      func(_ *metadata.Image, p *state) { p.ISR = p.ISR[:2] },
		"partition epoch without a change":      func(_ *metadata.Image, p *state) { p.PartitionEpoch++ },
		"new leader, same epoch":                func(_ *metadata.Image, p *state) { p.Leader = 2; p.PartitionEpoch++ },
		"new drainer, same epoch":               func(img *metadata.Image, _ *state) { img.Drains[s0] = metadata.Drain{Node: 3} },
		"drain epoch increases by 2":            func(img *metadata.Image, _ *state) { img.Drains[s0] = metadata.Drain{Node: 3, Epoch: 2} },
		"unclean election without a new leader": func(_ *metadata.Image, p *state) { p.Unclean++; p.PartitionEpoch++ },
		"ISR replaced by another replica": func(_ *metadata.Image, p *state) {
			p.ISR, p.Leader = []metadata.NodeID{4}, 4
			p.LeaderEpoch++
			p.PartitionEpoch++
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newThreeNodeSite(t)
			s.do(metadata.Change{Form: &metadata.Form{Site: "this"}})
			s.start("a")
			s.start("d")
			before, after := deepClone(s.img), deepClone(s.img)
			if err := ValidateStep(before, after); err != nil {
				t.Fatal(err)
			}
			p := &after.Streams["s"].Partitions[0]
			*p = p.Clone()
			step(after, p)
			if ValidateStep(before, after) == nil {
				t.Fatalf("ValidateStep accepted %+v, then %+v", before.Streams["s"].Partitions[0], *p)
			}
		})
	}
}
