package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"cistern/cross/internal/rig"
)

const (
	// wornFlush is how long a worn SD card takes to flush.
	wornFlush = 200 * time.Millisecond
	// deliveryGoal is for the median time from a PUBLISH to a subscriber.
	deliveryGoal = 5 * time.Millisecond
)

// The loads of each list run at the same time. Five partitions make each of five nodes a leader.
var (
	withoutDashboard = []wearLoad{
		{name: "standalone, no subscriber", nodes: 1, devices: 100, qos: 1, goal: 1},
		{name: "three nodes, no subscriber", nodes: 3, devices: 100, qos: 1, goal: 1.3},
		{name: "five nodes, no subscriber", nodes: 5, devices: 100, qos: 1, goal: 1.5},
	}
	withDashboard = []wearLoad{
		{name: "standalone, dashboard", nodes: 1, devices: 100, qos: 1, dashboard: true, goal: 1},
		{name: "three nodes, dashboard", nodes: 3, devices: 100, qos: 1, dashboard: true, goal: 1.3},
		{name: "five nodes, dashboard", nodes: 5, devices: 100, qos: 1, dashboard: true, goal: 1.5},
	}
	withFiveLeaders = []wearLoad{
		{name: "five nodes that all lead, dashboard", nodes: 5, partitions: 5, devices: 100, qos: 1, dashboard: true, goal: budgetGB},
	}
	onWornCards = []wearLoad{
		{name: "standalone, worn card, 1 device", nodes: 1, devices: 1, qos: 1, dashboard: true, flush: wornFlush},
		{name: "standalone, worn card, 100 devices", nodes: 1, devices: 100, qos: 1, dashboard: true, flush: wornFlush},
		{name: "three nodes, worn cards, 1 device", nodes: 3, devices: 1, qos: 1, dashboard: true, flush: wornFlush},
		{name: "three nodes, worn cards, 100 devices", nodes: 3, devices: 100, qos: 1, dashboard: true, flush: wornFlush},
	}
)

// dashboard measures what a subscriber on # costs in writes and CPU time, and how long it waits for a message.
func dashboard(ctx context.Context, p *plan) error {
	without, with, worn := p.selectLoads(withoutDashboard), p.selectLoads(withDashboard), p.selectLoads(onWornCards)
	leaders := p.selectLoads(withFiveLeaders)
	all := slices.Concat(without, with, leaders, worn)
	if len(all) == 0 {
		return nil
	}
	if slices.ContainsFunc(all, p.mosquittoServer().supports) {
		if _, err := rig.FindMosquitto(); err != nil {
			return fmt.Errorf("%w; -row nodes runs without it", err)
		}
	}
	if err := p.prepareWear(ctx, all); err != nil {
		return err
	}
	if err := p.dashboardCost(ctx, without, with, leaders); err != nil {
		return err
	}
	return p.dashboardLatency(ctx, worn)
}

// dashboardCost measures the groups one after the other, so that the host is not short of CPU time.
func (p *plan) dashboardCost(ctx context.Context, groups ...[]wearLoad) error {
	if len(slices.Concat(groups...)) == 0 {
		return nil
	}
	ourPhases := wearPhases{warmUp: cisternWarmUp, counted: 60} // one commit interval of ext4
	t := newTable(p.out, "A dashboard on #", fmt.Sprintf("100 devices, spread over the nodes, each publish one reading per second with QoS 1. "+
		"The write budget is %d GB a day. Bytes are counted at each node's block device, and the highest figure is shown. "+
		"CPU time is the sum of the nodes. NATS syncs each write, and Mosquitto stores nothing.", budgetGB),
		"load", "server", "GB a day", "goal", "CPU µs per message", "PUBACK p50 ms", "p99 ms", "subscriber p50 ms", "p99 ms")
	for _, loads := range groups {
		rows, err := p.compareServers(ctx, loads, ourPhases, wearPhases{warmUp: peerWarmUp, counted: peerCounted})
		if err != nil {
			return err
		}
		for i, l := range loads {
			ours := rows[i][0]
			t.row(append([]any{l.name, ours.server.name, ours.gbPerDay, p.wearGoal("dashboard", l, ours.wearResult), ours.cpu.Microseconds()}, ours.latencies(l)...)...)
			for _, r := range rows[i][1:] {
				t.row(append([]any{"", r.server.name, r.gbPerDay, "", r.cpu.Microseconds()}, r.latencies(l)...)...)
				p.compareCost("dashboard, "+l.name, ours, r)
			}
		}
	}
	return nil
}

func (p *plan) compareCost(name string, ours, theirs serverResult) {
	if !theirs.server.isPeer {
		return
	}
	p.comparison.Cost(name, "CPU", ours.cpu.Seconds(), theirs.server.name, theirs.cpu.Seconds())
	if theirs.gbPerDay > 0 { // there is no ratio to a server that stores nothing
		p.comparison.Cost(name, "bytes written", ours.gbPerDay, theirs.server.name, theirs.gbPerDay)
	}
}

func (p *plan) dashboardLatency(ctx context.Context, loads []wearLoad) error {
	if len(loads) == 0 {
		return nil
	}
	t := newTable(p.out, "A dashboard on #, with worn cards", fmt.Sprintf("Each flush of each server takes %v. "+
		"Subscriber latency is the time from the PUBLISH to the dashboard, which is on the last node.", wornFlush),
		"load", "server", "PUBACK p50 ms", "p99 ms", "subscriber p50 ms", "p99 ms")
	phases := wearPhases{warmUp: 5, counted: 15}
	rows, err := p.compareServers(ctx, loads, phases, phases)
	if err != nil {
		return err
	}
	for i, l := range loads {
		name := "dashboard, " + l.name
		ours := rows[i][0]
		t.row(append([]any{l.name, ours.server.name}, ours.latencies(l)...)...)
		p.figure(name+": subscriber p50 ms", ours.delivery(50), atMost(millis(deliveryGoal)))
		p.figure(name+": fastest PUBACK ms", ours.puback(0), atLeast(millis(l.flush)))
		for _, r := range rows[i][1:] {
			t.row(append([]any{"", r.server.name}, r.latencies(l)...)...)
			if r.server.isPeer {
				p.comparison.Cost(name, "median time to the subscriber", ours.delivery(50), r.server.name, r.delivery(50))
			}
		}
	}
	return nil
}

type serverResult struct {
	server wearServer
	wearResult
}

// compareServers measures one server after the other. For each load, it returns Cistern's result, followed by those
// of the other servers that support the load.
func (p *plan) compareServers(ctx context.Context, loads []wearLoad, ourPhases, peerPhases wearPhases) ([][]serverResult, error) {
	servers := []wearServer{p.cisternServer("Cistern", p.binary)}
	if p.baseline != "" {
		servers = append(servers, p.cisternServer("baseline", p.baseline))
	}
	rows := make([][]serverResult, len(loads))
	for _, server := range append(servers, p.natsServer(), p.mosquittoServer()) {
		phases := ourPhases
		if server.isPeer {
			phases = peerPhases
		}
		results, err := p.measureEach(ctx, loads, fullOrQuick(p, phases, wearPhases{warmUp: 1, counted: 3}), server)
		if err != nil {
			return nil, err
		}
		for i, l := range loads {
			if server.supports(l) {
				rows[i] = append(rows[i], serverResult{server, results[i]})
			}
		}
	}
	return rows, nil
}
