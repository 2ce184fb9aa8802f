package main

import (
	"fmt"
	"slices"
)

// table is a table of results. Each row's load is measured against each of the row's servers.
type table struct {
	name    string
	title   string
	caption string
	rows    []row
	columns []column
	onBoard bool // the servers run on the small board
}

type row struct {
	cell    cell
	servers []server
}

// cell describes a load. With zero clients, the servers are idle.
type cell struct {
	clients  int
	inFlight int // messages in flight per client; 0 means the clients only ping
	rate     int // messages per second per client; 0 means as fast as possible
}

func (c cell) String() string {
	switch {
	case c.clients == 0:
		return "no clients"
	case c.inFlight == 0:
		return fmt.Sprintf("%d idle", c.clients)
	case c.rate > 0:
		return fmt.Sprintf("%d × %d/s", c.clients, c.rate)
	}
	return fmt.Sprintf("%d × %d", c.clients, c.inFlight)
}

// parseCell parses a load like 16x32 or 1000@1.
func parseCell(text string) (cell, error) {
	var clients, n int
	var kind rune
	_, err := fmt.Sscanf(text, "%d%c%d", &clients, &kind, &n)
	switch {
	case err != nil || clients < 1 || n < 1:
	case kind == 'x':
		return cell{clients, n, 0}, nil
	case kind == '@':
		return cell{clients, 1, n}, nil
	}
	return cell{}, fmt.Errorf("-cells %q: want a load like 16x32 or 1000@1", text)
}

// tables returns the tables of the default run, 29 cells in all. partitions is the partition count of the
// larger site in the "partitions" table.
func tables(partitions int) []table {
	rows := func(servers []server, cells ...cell) (all []row) {
		for _, c := range cells {
			all = append(all, row{c, servers})
		}
		return all
	}
	one := cell{1, 1, 0}
	few := cell{16, 1, 0}
	many := cell{128, 32, 0}
	site := cisternSite("cistern", 1)
	return []table{{
		name: "single", title: "One gateway",
		caption: "Cistern and NATS (`sync_interval: always`) sync each message before they acknowledge it. Mosquitto acknowledges from memory.",
		rows:    rows([]server{singleCistern, singleNATS, singleMosquitto}, one, few, many),
		columns: []column{rate, ratio, sustained, p50, p99, cpu, peakRSS, anonymous},
	}, {
		name: "idle", title: "Connections that only ping",
		caption: "Each client publishes one message, and then pings once a minute.",
		rows:    rows([]server{singleCistern, singleMosquitto}, cell{clients: 10_000}),
		columns: []column{firstRSS, lastRSS, peakRSS, anonymous, core},
	}, {
		name: "site", title: "A three-node site",
		caption: "Three replicas, compared with NATS R3 with `sync_interval: always`.\n" +
			"The single client sends to each server in turn. CPU is the sum of the three processes, RSS that of the largest.\n" +
			"Bytes written are counted at the disk, so they include writes by other processes.",
		rows:    rows([]server{site, natsCluster}, one, few, many),
		columns: []column{rate, ratio, sustained, p50, p99, cpu, written, peakRSS, anonymous},
	}, {
		name: "partitions", title: "A site with few and with many partitions",
		caption: fmt.Sprintf("Each client has one topic. Their stream has at most %d partitions, and idle streams have the rest.", maxStreamPartitions),
		rows:    rows([]server{cisternSite("16 partitions", 16), cisternSite(fmt.Sprint(partitions, " partitions"), partitions)}, few),
		columns: []column{rate, sustained, p50, p99, cpu, peakRSS, anonymous},
	}, {
		name: "rest", title: "An idle site",
		caption: "Packets and CPU are the sums of the three processes, RSS is that of the largest. Counting packets needs root.",
		rows:    rows([]server{site, natsCluster}, cell{}),
		columns: []column{packets, core, lastRSS, anonymous},
	}, {
		name: "board", title: "A small board", onBoard: true,
		caption: "Cistern syncs each message before it acknowledges it. Mosquitto acknowledges from memory.",
		rows:    rows([]server{singleCistern, singleMosquitto}, few, many, cell{1000, 1, 1}),
		columns: []column{rate, ratio, sustained, p50, p99, core, peakRSS, anonymous, start},
	}}
}

// selection lists the tables, servers and cells to measure. An empty list selects the default.
type selection struct {
	tables, servers, cells []string
	partitions             int
}

// apply returns the selected tables, with the selected rows and servers.
func (s selection) apply(all []table) (selected []table, err error) {
	for _, t := range all {
		if len(s.tables) > 0 && !slices.Contains(s.tables, t.name) {
			continue
		}
		if t.rows, err = s.rows(t.rows); err != nil {
			return nil, err
		}
		if len(t.rows) > 0 {
			selected = append(selected, t)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("-part %q and -only %q select nothing; -help lists the names", s.tables, s.servers)
	}
	return selected, nil
}

func (s selection) rows(all []row) ([]row, error) {
	if last := all[len(all)-1]; len(s.cells) > 0 && last.cell.inFlight > 0 {
		all = nil
		for _, text := range s.cells {
			c, err := parseCell(text)
			if err != nil {
				return nil, err
			}
			all = append(all, row{c, last.servers})
		}
	}
	var selected []row
	for _, r := range all {
		r.servers = slices.DeleteFunc(slices.Clone(r.servers), func(server server) bool {
			return len(s.servers) > 0 && !slices.Contains(s.servers, server.name)
		})
		if len(r.servers) > 0 {
			selected = append(selected, r)
		}
	}
	return selected, nil
}
