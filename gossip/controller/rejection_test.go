package controller

import (
	"strings"
	"testing"

	"cistern/gossip/metadata"
)

// TestRejections covers each reason for which Apply rejects a change.
func TestRejections(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d")
	s.stream("s", 2, 3, 2)
	s.setReplicas(s0, 1, 2, 3)
	s.fence(3)
	s.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: 2, On: true}})
	p := s.img.Partition(s0)

	config := func(f func(c *metadata.StreamConfig)) metadata.Change {
		c := metadata.DefaultStreamConfig("s")
		c.Partitions, c.Replicas, c.MinInsync = 2, 3, 2
		f(&c)
		return metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: c.Name == "s"}}
	}
	alter := func(f func(a *metadata.AlterPartition)) metadata.Change {
		c := s.alter(s0, 1, 2)
		f(c.AlterPartition)
		return c
	}
	register := func(f func(r *metadata.Register)) metadata.Change {
		r := &metadata.Register{Name: "new", Address: "x:1", StoreID: "card", StoreIncarnation: 1}
		f(r)
		return metadata.Change{Register: r}
	}
	reassign := func(epoch int32, n ...metadata.NodeID) metadata.Change {
		return metadata.Change{Reassign: &metadata.Reassign{Partition: s0, PartitionEpoch: epoch, Replicas: n}}
	}
	elect := func(n metadata.NodeID, epoch int32, unclean bool) metadata.Change {
		return metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: n, PartitionEpoch: epoch, Unclean: unclean}}
	}
	drain := func(id metadata.PartitionID, epoch int32, size int) metadata.Change {
		return metadata.Change{PutDrain: &metadata.PutDrain{Partition: id, LeaderEpoch: epoch, Cursor: make([]byte, size)}}
	}

	for name, x := range map[string]struct {
		change metadata.Change
		want   error
	}{
		"no change":   {metadata.Change{}, metadata.ErrInvalid},
		"two changes": {metadata.Change{Form: &metadata.Form{Site: "x"}, DeleteStream: &metadata.DeleteStream{Name: "s"}}, metadata.ErrInvalid},
		"no site":     {metadata.Change{Form: &metadata.Form{}}, metadata.ErrInvalid},

		"register: no name":           {register(func(r *metadata.Register) { r.Name = "" }), metadata.ErrInvalid},
		"register: control character": {register(func(r *metadata.Register) { r.Name = "a\nb" }), metadata.ErrInvalid},
		"register: not UTF-8":         {register(func(r *metadata.Register) { r.Zone = "\xff" }), metadata.ErrInvalid},
		"register: address too long":  {register(func(r *metadata.Register) { r.Address = strings.Repeat("x", MaxNameBytes+1) }), metadata.ErrInvalid},
		"register: no store":          {register(func(r *metadata.Register) { r.StoreID = "" }), metadata.ErrInvalid},
		"register: bridges":           {register(func(r *metadata.Register) { r.Bridges = make([]string, MaxBridges+1) }), metadata.ErrInvalid},
		"register: no bridge":         {register(func(r *metadata.Register) { r.Bridges = []string{""} }), metadata.ErrInvalid},
		"register: name is taken":     {register(func(r *metadata.Register) { r.Name = "a" }), metadata.ErrNotAllowed},
		"register: old disk image":    {register(func(r *metadata.Register) { r.Name, r.StoreID, r.StoreIncarnation = "a", "card-a", 0 }), metadata.ErrStaleIncarnation},

		"fence: unknown gateway":    {metadata.Change{Fence: &metadata.Fence{Node: 9, Incarnation: 1}}, metadata.ErrUnknownMember},
		"fence: wrong incarnation":  {metadata.Change{Fence: &metadata.Fence{Node: 1, Incarnation: 2}}, metadata.ErrStaleIncarnation},
		"evacuate: unknown gateway": {metadata.Change{Evacuate: &metadata.Evacuate{Node: metadata.NoNode}}, metadata.ErrUnknownMember},
		"remove: unknown gateway":   {metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 9}}, metadata.ErrUnknownMember},
		"remove: alive":             {metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 1}}, metadata.ErrNotAllowed},
		"remove: needed":            {metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 2}}, metadata.ErrNotAllowed},

		"stream: no name":                   {config(func(c *metadata.StreamConfig) { c.Name = "" }), metadata.ErrInvalid},
		"stream: reserved":                  {config(func(c *metadata.StreamConfig) { c.Name = "cistern.x" }), metadata.ErrInvalid},
		"stream: acks":                      {config(func(c *metadata.StreamConfig) { c.Acks = 2 }), metadata.ErrInvalid},
		"stream: when full":                 {config(func(c *metadata.StreamConfig) { c.WhenFull = 7 }), metadata.ErrInvalid},
		"stream: min_insync above replicas": {config(func(c *metadata.StreamConfig) { c.Replicas, c.MinInsync = 0, 4 }), metadata.ErrInvalid},
		"stream: fewer partitions":          {config(func(c *metadata.StreamConfig) { c.Partitions = 1 }), metadata.ErrNotAllowed},
		"stream: different lane":            {config(func(c *metadata.StreamConfig) { c.Lane = "bulk" }), metadata.ErrNotAllowed},
		"stream: exists":                    {metadata.Change{PutStream: &metadata.PutStream{Config: metadata.DefaultStreamConfig("s")}}, metadata.ErrNotAllowed},
		"stream: alters an unknown one":     {metadata.Change{PutStream: &metadata.PutStream{Config: metadata.DefaultStreamConfig("x"), Alter: true}}, metadata.ErrUnknownPartition},
		"stream: deletes an unknown one":    {metadata.Change{DeleteStream: &metadata.DeleteStream{Name: "x"}}, metadata.ErrUnknownPartition},
		"alter: unknown":                    {alter(func(a *metadata.AlterPartition) { a.Partition.Partition = 2 }), metadata.ErrUnknownPartition},
		"alter: negative":                   {alter(func(a *metadata.AlterPartition) { a.Partition.Partition = -1 }), metadata.ErrUnknownPartition},
		"alter: not the leader":             {alter(func(a *metadata.AlterPartition) { a.Leader = 2 }), metadata.ErrFencedLeaderEpoch},
		"alter: old epoch":                  {alter(func(a *metadata.AlterPartition) { a.LeaderEpoch-- }), metadata.ErrFencedLeaderEpoch},
		"alter: old version":                {alter(func(a *metadata.AlterPartition) { a.PartitionEpoch-- }), metadata.ErrInvalidUpdateVersion},
		"alter: empty":                      {alter(func(a *metadata.AlterPartition) { a.ISR, a.Incarnations = nil, nil }), metadata.ErrInvalid},
		"alter: twice":                      {alter(func(a *metadata.AlterPartition) { a.ISR[1] = 1 }), metadata.ErrInvalid},
		"alter: without the leader":         {alter(func(a *metadata.AlterPartition) { a.ISR, a.Incarnations = a.ISR[1:], a.Incarnations[1:] }), metadata.ErrInvalid},
		"alter: no incarnation":             {alter(func(a *metadata.AlterPartition) { a.Incarnations = a.Incarnations[1:] }), metadata.ErrInvalid},
		"alter: no replica":                 {alter(func(a *metadata.AlterPartition) { a.ISR[1] = 4 }), metadata.ErrIneligibleReplica},
		"alter: fenced":                     {alter(func(a *metadata.AlterPartition) { a.ISR[1] = 3 }), metadata.ErrIneligibleReplica},
		"alter: wrong incarnation":          {alter(func(a *metadata.AlterPartition) { a.Incarnations[1]++ }), metadata.ErrStaleIncarnation},

		"elect: unknown":            {metadata.Change{Elect: &metadata.Elect{Partition: part("x", 0)}}, metadata.ErrUnknownPartition},
		"elect: old version":        {elect(1, p.PartitionEpoch-1, false), metadata.ErrInvalidUpdateVersion},
		"elect: not in sync":        {elect(3, AnyEpoch, false), metadata.ErrIneligibleReplica},
		"elect: no replica":         {elect(4, AnyEpoch, false), metadata.ErrIneligibleReplica},
		"elect: needlessly unclean": {elect(3, AnyEpoch, true), metadata.ErrNotAllowed},
		"reassign: unknown":         {metadata.Change{Reassign: &metadata.Reassign{Partition: part("s", 7), Replicas: []metadata.NodeID{1}}}, metadata.ErrUnknownPartition},
		"reassign: old version":     {reassign(p.PartitionEpoch-1, 1), metadata.ErrInvalidUpdateVersion},
		"reassign: no replicas":     {reassign(p.PartitionEpoch), metadata.ErrInvalid},
		"reassign: twice":           {reassign(p.PartitionEpoch, 1, 1), metadata.ErrInvalid},
		"reassign: too many":        {reassign(p.PartitionEpoch, 1, 2, 3, 4, 5, 6), metadata.ErrInvalid},
		"reassign: unknown gateway": {reassign(p.PartitionEpoch, 1, 9), metadata.ErrUnknownMember},

		"cursor: unknown":              {drain(part("s", -1), 0, 1), metadata.ErrUnknownPartition},
		"cursor: old epoch":            {drain(s0, p.LeaderEpoch-1, 1), metadata.ErrFencedLeaderEpoch},
		"cursor: too large":            {drain(s0, p.LeaderEpoch, MaxCursorBytes+1), metadata.ErrInvalid},
		"bridge: no name":              {metadata.Change{AssignBridge: &metadata.AssignBridge{Node: 1}}, metadata.ErrInvalid},
		"bridge: unknown gateway":      {metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: "x", Node: 9}}, metadata.ErrUnknownMember},
		"bridge: has moved":            {metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: "x", Node: 1, From: "other"}}, metadata.ErrNotAllowed},
		"bridge: fenced":               {metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: "x", Node: 3}}, metadata.ErrIneligibleReplica},
		"bridge: not configured there": {metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: "x", Node: 1}}, metadata.ErrIneligibleReplica},
	} {
		s.t.Run(name, func(t *testing.T) {
			copied := &site{t: t, img: s.img}
			copied.rejected(x.change, x.want)
		})
	}
}

func TestReassignToFencedGateway(t *testing.T) {
	s := newSite(t, "a", "b")
	s.stream("s", 1, 1, 1)
	other := 3 - s.img.Partition(s0).Leader
	s.fence(other)
	s.rejected(metadata.Change{Reassign: &metadata.Reassign{Partition: s0, PartitionEpoch: AnyEpoch, Replicas: []metadata.NodeID{other}}}, metadata.ErrIneligibleReplica)
}

func TestSiteLimits(t *testing.T) {
	s := &site{t: t, img: metadata.NewImage(), starts: map[string]uint64{}}
	s.rejected(metadata.Change{PutStream: &metadata.PutStream{Config: metadata.DefaultStreamConfig("s")}}, metadata.ErrNotAllowed)
	for i := range metadata.MaxMembers {
		s.start(strings.Repeat("x", i+1))
	}
	s.rejected(metadata.Change{Register: s.registration("new")}, metadata.ErrNotAllowed)
	s.registerAgain("x") // a known gateway can register

	s.stream("s", metadata.MaxPartitions, 1, 1)
	s.stream("t", MaxPartitions-metadata.MaxPartitions, 1, 1)
	s.rejected(metadata.Change{PutStream: &metadata.PutStream{Config: metadata.DefaultStreamConfig("u")}}, metadata.ErrNotAllowed)
}
