package main

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"

	"cistern/cross/rig"
)

// table is a table of results. Each row is a load, and is measured with each server.
type table struct {
	name    string
	title   string
	remark  string
	servers []server
	rows    []row
	columns []column
	wear    bool // also measure the bytes written to the device
}

// row is a load.
type row struct {
	clients  int
	inFlight int     // messages in flight per client; 0: the clients only ping
	rate     float64 // messages per second of each client; 0: as fast as possible
}

func (r row) String() string {
	if r.inFlight == 0 && r.rate == 0 {
		return fmt.Sprintf("%d idle", r.clients)
	}
	if r.rate > 0 {
		return fmt.Sprintf("%d × %.0f/s", r.clients, r.rate)
	}
	return fmt.Sprintf("%d × %d", r.clients, r.inFlight)
}

// cell returns the load's name on the command line.
func (r row) cell() string {
	if r.rate > 0 {
		return fmt.Sprintf("%d@%.0f", r.clients, r.rate)
	}
	return fmt.Sprintf("%dx%d", r.clients, r.inFlight)
}

const natsPackage = "github.com/nats-io/nats-server/v2"

// tables returns the selected tables. It builds Cistern and nats-server, and returns an error if a server is
// missing.
func tables(ctx context.Context, dir string, s selection) ([]table, error) {
	var all []table
	for _, t := range []table{singleTable(dir), idleTable(dir), replicatedTable(dir, s.partitions)} {
		if isSelected(s.tables, t.name) {
			all = append(all, t.selected(s))
		}
	}
	if s.cistern == "" {
		if err := rig.Build(ctx, ".", dir, natsPackage); err != nil {
			return nil, err
		}
		if err := rig.Build(ctx, "../..", dir, "cistern/agent/cistern"); err != nil {
			return nil, err
		}
	}
	for _, t := range all {
		for i := range t.servers {
			if s.cistern != "" && filepath.Base(t.servers[i].binary) == "cistern" {
				t.servers[i].binary = s.cistern
			}
		}
		for _, s := range t.servers {
			if _, err := exec.LookPath(s.binary); err != nil {
				return nil, fmt.Errorf("%s is not installed (Debian: apt-get install mosquitto): %w", s.name, err)
			}
		}
	}
	return all, nil
}

// selected returns the table with the selected servers and rows.
func (t table) selected(s selection) table {
	servers, rows := t.servers, t.rows
	t.servers, t.rows = nil, nil
	for _, server := range servers {
		if isSelected(s.servers, server.name) {
			t.servers = append(t.servers, server)
		}
	}
	for _, r := range rows {
		if isSelected(s.cells, r.cell()) {
			t.rows = append(t.rows, r)
		}
	}
	return t
}

func singleTable(dir string) table {
	nats := filepath.Join(dir, "nats-server")
	mosquitto := "mosquitto"
	if _, err := exec.LookPath(mosquitto); err != nil {
		mosquitto = "/usr/sbin/mosquitto" // not in the PATH of all users
	}
	return table{
		name:  "single",
		title: "One server",
		servers: []server{
			{"cistern", filepath.Join(dir, "cistern"), singleCistern},
			{"nats-always", nats, singleNATS("always")},
			{"nats-default", nats, singleNATS("2m")},
			{"mosquitto", mosquitto, singleMosquitto},
		},
		rows:    []row{{1, 1, 0}, {1, 32, 0}, {16, 1, 0}, {16, 32, 0}, {128, 32, 0}, {2000, 1, 0}, {16, 1, 100}},
		columns: []column{rate, ratio, p50, p99, cpu, flushes, rss},
		remark:  "Flushes include those of other programs that use the same disk.",
	}
}

func idleTable(dir string) table {
	t := singleTable(dir)
	t.name, t.title = "idle", "Connections that only ping"
	t.rows = []row{{clients: 10_000}}
	t.columns = []column{perConnection, core}
	t.remark = "Keep alive is 60 s. Memory is the increase of the resident memory."
	return t
}

func replicatedTable(dir string, partitions int) table {
	return table{
		name:  "replicated",
		title: "Three servers, a replica on each, two of them synced before the PUBACK",
		servers: []server{
			{"cistern", filepath.Join(dir, "cistern"), cisternSite(partitions, "key")},
			{"cistern-gateway", filepath.Join(dir, "cistern"), cisternSite(max(members, partitions), "gateway")},
			{"nats-r3", filepath.Join(dir, "nats-server"), natsCluster},
		},
		rows:    []row{{1, 1, 0}, {1, 32, 0}, {16, 1, 0}, {16, 32, 0}, {128, 1, 0}, {128, 32, 0}},
		columns: []column{rate, ratio, p50, p99, cpu, device, rss},
		remark: "CPU is the sum of the three processes, RSS that of the largest. Device bytes are per payload byte and replica,\n" +
			"measured in a separate run on a loop device.",
	}
}
