package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"cistern/agent/users"
	"cistern/cross/load"
	"cistern/gossip/retry"
)

// connectingDevices measures the CPU time for the logins of devices that connect at the same time, as after a power cut.
func connectingDevices(ctx context.Context, p *plan) error {
	dir, file := filepath.Join(p.dir, "gateway"), filepath.Join(p.dir, "users")
	defer os.RemoveAll(dir)
	logins := make([]load.Login, either(p, 600, 20))
	err := users.Edit(file, func(f *users.File) (err error) {
		for i := 0; i < len(logins) && err == nil; i++ {
			logins[i] = load.Login{User: fmt.Sprint("device-", i), Password: fmt.Sprint("password ", i), HasSession: true}
			err = f.Set(logins[i].User, logins[i].Password)
		}
		return err
	})
	if err != nil {
		return err
	}
	t := newTable(p.out, "Logins", fmt.Sprintf("%d devices with passwords of their own connect at the same time, and publish a message each.", len(logins)), "gateway", "CPU s")
	for _, start := range []string{"first start", "restart"} {
		g, err := p.startGateway(ctx, dir, "", fmt.Sprintf("[mqtt]\npassword_file = %q\n", file))
		if err != nil {
			return err
		}
		for load.ConnectAll(g.Address, logins) > 0 && ctx.Err() == nil { // refused devices try again
		}
		u, err := g.Process().Usage()
		t.row(start, u.CPU.Seconds())
		if err == nil && !p.quick {
			err = awaitFile(ctx, filepath.Join(g.Data, "passwords")) // it makes the logins after a restart fast
		}
		g.Kill()
		if err != nil {
			return err
		}
	}
	return nil
}

func awaitFile(ctx context.Context, name string) error {
	for {
		if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}
