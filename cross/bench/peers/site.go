package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

const (
	members             = 3
	maxStreamPartitions = 1000 // a round number below metadata.MaxPartitions
)

func freeAddresses(n int) (all []string, err error) {
	all = make([]string, n)
	for i := 0; i < n && err == nil; i++ {
		all[i], err = rig.FreeAddress()
	}
	return all, err
}

// cisternSite returns a three-node site. With one partition, it uses the default stream.
func cisternSite(name string, partitions int) server {
	return server{name, cistern, func(ctx context.Context, p *processes) error {
		key := filepath.Join(p.dir, "site.key")
		out, err := exec.Command(p.binary, "site", "init", "--key-file", key, "--operator-key", filepath.Join(p.dir, "operator.key")).CombinedOutput()
		if err != nil {
			return fmt.Errorf("cistern site init: %w: %s", err, out)
		}
		addresses, err := freeAddresses(2 * members)
		if err != nil {
			return err
		}
		gossip := addresses[:members]
		listen := addresses[members:]
		for i := range members {
			extraConfig := fmt.Sprintf("name = \"gateway-%d\"\n[site]\nkey_file = %q\ngossip = %q\nlisten = %q\njoin = [\"%s\"]\n%s",
				i+1, key, gossip[i], listen[i], strings.Join(gossip, `", "`), streamsConfig(partitions))
			if err := p.add(func(address, data string) string { return cisternConfig(address, data) + extraConfig }, "run", "--config"); err != nil {
				return err
			}
		}
		if err := p.awaitAck(ctx); err != nil {
			return err
		}
		return awaitSync(ctx, filepath.Join(p.data(0), "cistern.sock"), partitions)
	}}
}

// streamsConfig declares streams with the given total number of partitions. All messages go to the first
// stream.
func streamsConfig(partitions int) (config string) {
	if partitions == 1 {
		return ""
	}
	for name := "mqtt"; partitions > 0; name = fmt.Sprint("idle-", partitions) {
		n := min(partitions, maxStreamPartitions)
		partitions -= n
		config += fmt.Sprintf("[[stream]]\nname = %q\npartitions = %d\n", name, n)
	}
	return config
}

// awaitSync waits until every partition has a full ISR and is led by its preferred leader.
func awaitSync(ctx context.Context, socket string, partitions int) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	client := api.NewClient(socket)
	var lastErr error
	for {
		d, err := client.Status(ctx)
		if err == nil {
			if err = checkSync(d, partitions); err == nil {
				return nil
			}
		}
		if ctx.Err() == nil {
			lastErr = err
		}
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return errors.Join(err, lastErr)
		}
	}
}

// checkSync returns an error that names the first partition that awaitSync is still waiting for.
func checkSync(d *api.Document, partitions int) error {
	for _, s := range d.Streams {
		if metadata.IsReserved(s.Name) {
			continue // not declared in the config; the site creates these later
		}
		for _, p := range s.Partitions {
			if len(p.ISR) != members || p.UnderReplicated || p.Leader != p.Replicas[0] {
				return fmt.Errorf("%s/%d has replicas %v, ISR %v and leader %q", s.Name, p.Partition, p.Replicas, p.ISR, p.Leader)
			}
			partitions--
		}
	}
	if partitions != 0 {
		return fmt.Errorf("%d partitions are missing", partitions)
	}
	return nil
}

// natsCluster is a three-server JetStream cluster. With sync_interval "always", a PUBACK means that two
// servers have synced the message to their Raft logs. There are no subscribers, so NATS does not store
// messages outside the Raft log, which is slightly less work than in normal use.
var natsCluster = server{"nats", nats, func(ctx context.Context, p *processes) error {
	routes, err := freeAddresses(members)
	if err != nil {
		return err
	}
	for _, route := range routes {
		extraConfig := fmt.Sprintf("cluster { name: bench, listen: %q, routes: [nats://%s] }\n", route, strings.Join(routes, ", nats://"))
		if err := p.add(func(address, data string) string { return natsConfig(members)(address, data) + extraConfig }, "-c"); err != nil {
			return err
		}
	}
	return p.awaitAck(ctx)
}}
