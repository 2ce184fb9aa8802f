package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"cistern/bridge/auth/users"
	"cistern/cross/internal/load"
)

// connectStorm measures how long it takes to authenticate many devices that connect at the same time, as
// they do after a power outage. docs/guides/secure.md quotes the result.
func connectStorm(ctx context.Context, p *plan) error {
	dir := filepath.Join(p.dir, "gateway")
	file := filepath.Join(p.dir, "users")
	defer os.RemoveAll(dir)
	credentials := make([]load.ConnectOptions, fullOrQuick(p, 3000, 20))
	err := users.Edit(file, func(f *users.File) (err error) {
		for i := 0; i < len(credentials) && err == nil; i++ {
			credentials[i] = load.ConnectOptions{User: fmt.Sprint("device-", i), Password: fmt.Sprint("password ", i), HasSession: true}
			err = f.Set(credentials[i].User, credentials[i].Password)
		}
		return err
	})
	if err != nil {
		return err
	}
	t := newTable(p.out, "Authentication", fmt.Sprintf("%d devices, each with its own password, connect at the same time and publish one message each.", len(credentials)), "gateway", "all done after, s", "CPU s")
	g, err := p.startGateway(ctx, dir, "", fmt.Sprintf("[mqtt]\npassword_file = %q\n", file))
	if err != nil {
		return err
	}
	defer g.Kill()
	var used time.Duration
	for _, phase := range []string{"after startup", "devices reconnect"} {
		began := time.Now()
		for load.ConnectAll(g.Address, credentials) > 0 && ctx.Err() == nil { // rejected devices retry
		}
		took := time.Since(began)
		u, err := g.Process().Usage()
		if err != nil {
			return err
		}
		t.row(phase, took.Seconds(), (u.CPU - used).Seconds())
		used = u.CPU
	}
	return nil
}
