//go:build e2e

package operations

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"cistern/cross/internal/guarantees"
)

// copyDir copies the contents of a directory and syncs them.
func copyDir(from, to string) error {
	if err := os.MkdirAll(to, 0o755); err != nil {
		return err
	}
	for _, command := range [][]string{{"cp", "-a", from + "/.", to}, {"sync", "-f", to}} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%v: %w: %s", command, err, out)
		}
	}
	return nil
}

func moveDir(from, to string) error {
	if err := copyDir(from, to); err != nil {
		return err
	}
	return os.RemoveAll(from)
}

func cloneDisk(ctx context.Context, w *walk, args []string) error {
	from := w.gateway(args[0])
	to, err := w.newGateway(args[1])
	if err != nil {
		return err
	}
	to.site = from.site
	if err := from.whileOff(ctx, func() error { return copyDir(from.data(), to.data()) }); err != nil {
		return err
	}
	return to.start(ctx)
}

func saveImage(ctx context.Context, g *gateway) error {
	image := filepath.Join(g.w.dir, fmt.Sprint("image", len(g.w.images)+1))
	g.w.images = append(g.w.images, image)
	return g.whileOff(ctx, func() error { return copyDir(g.data(), image) })
}

func restoreImage(ctx context.Context, w *walk, args []string) error {
	n, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	return w.gateway(args[0]).replaceDisk(ctx, func(data string) error { return copyDir(w.images[n-1], data) })
}

func wipe(ctx context.Context, g *gateway) error {
	return g.replaceDisk(ctx, func(string) error { return nil })
}

// replaceDisk deletes all of a gateway's data and calls fill with the empty data directory.
func (g *gateway) replaceDisk(ctx context.Context, fill func(data string) error) error {
	return g.whileOff(ctx, func() error {
		err := g.w.trackDestroyed(ctx, guarantees.AllCopiesDestroyed, func() error {
			g.recordErasure()
			reported, err := g.takeInventory()
			g.w.reported = append(g.w.reported, reported...)
			if err := errors.Join(err, os.RemoveAll(g.data())); err != nil {
				return err
			}
			if err := os.Mkdir(g.data(), 0o755); err != nil {
				return err
			}
			return fill(g.data())
		})
		if err != nil {
			return err
		}
		g.diskGeneration++
		return g.replaceDevice()
	})
}

func swap(ctx context.Context, w *walk, args []string) error {
	a, b := w.gateway(args[0]), w.gateway(args[1])
	return a.whileOff(ctx, func() error {
		return b.whileOff(ctx, func() error {
			temporary := filepath.Join(w.dir, "temporary")
			for _, m := range [][2]string{{a.data(), temporary}, {b.data(), a.data()}, {temporary, b.data()}} {
				if err := moveDir(m[0], m[1]); err != nil {
					return err
				}
			}
			for _, g := range []*gateway{a, b} {
				g.diskGeneration++
				if err := g.replaceDevice(); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

func rename(ctx context.Context, g *gateway) error {
	return g.whileOff(ctx, func() error {
		g.renamed++
		return nil
	})
}

func changeAddress(ctx context.Context, g *gateway) error {
	return g.whileOff(ctx, func() error {
		if err := g.chooseAddresses(); err != nil {
			return err
		}
		return g.replaceDevice()
	})
}
