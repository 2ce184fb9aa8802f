//go:build e2e

package operations

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// key returns the path of a site's key file, creating it on first use.
func (w *walk) key(site string) (string, error) {
	file := filepath.Join(w.dir, fmt.Sprint(site, w.keys[site], ".key"))
	if _, err := os.Stat(file); err == nil {
		return file, nil
	}
	out, err := exec.Command(w.programs.Cistern, "site", "init", "--key-file", file, "--operator-key", filepath.Join(w.dir, "operator.key")).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("cistern site init: %w\n%s", err, out)
	}
	return file, nil
}

// members returns the gateways whose configuration names the site.
func (w *walk) members(site string) []*gateway {
	return slices.DeleteFunc(slices.Clone(w.gateways), func(g *gateway) bool { return g.site != site })
}

// recordDeparture is called when a stopped gateway leaves its site.
func (g *gateway) recordDeparture() {
	g.w.departures[g.topic()] = append(g.w.departures[g.topic()], g.w.ledger.Next(g.topic()))
}

func formSite(ctx context.Context, w *walk, args []string) error {
	for _, g := range w.gateways {
		if err := g.cutPower(); err != nil {
			return err
		}
		g.site = args[0]
	}
	for _, g := range w.gateways {
		if err := g.start(ctx); err != nil {
			return err
		}
	}
	return ackRecords(ctx, w, []string{"1"}) // the first acknowledgment shows that the site has formed
}

func join(ctx context.Context, w *walk, args []string) error {
	g := w.gateway(args[0])
	return g.whileOff(ctx, func() error {
		if g.site != "" {
			if err := g.forgetSite(); err != nil {
				return err
			}
		}
		g.site = args[1]
		return nil
	})
}

func leave(ctx context.Context, g *gateway) error {
	return g.whileOff(ctx, func() error {
		g.recordDeparture()
		g.site = ""
		return nil
	})
}

func forget(ctx context.Context, g *gateway) error {
	return g.whileOff(ctx, func() error {
		if err := g.configure(); err != nil {
			return err
		}
		return g.forgetSite()
	})
}

func removeRaft(ctx context.Context, g *gateway) error {
	return g.whileOff(ctx, func() error {
		return os.RemoveAll(filepath.Join(g.data(), "quorum", "raft.db"))
	})
}

func changeKey(ctx context.Context, w *walk, args []string) error {
	w.keys[args[0]]++
	for _, g := range w.members(args[0]) {
		if err := g.restart(ctx); err != nil {
			return err
		}
	}
	return nil
}
