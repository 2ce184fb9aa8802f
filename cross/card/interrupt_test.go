//go:build e2e && linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// childArgs is the environment variable with which TestInterruptedRun runs the command in a process of its own.
const childArgs = "CISTERN_CARD_ARGS"

// The command is killed at each of its flushes, which come before and after every change to a file.
func TestInterruptedRun(t *testing.T) {
	if args := os.Getenv(childArgs); args != "" {
		runtime.LockOSThread() // strace counts the calls of each thread
		_, err := (&workstation{t: t, upstream: workingUpstream}).try(strings.Split(args, "\n")...)
		await.NoError(t, err)
		return
	}
	const userData = "hostname: pi"
	for name, scenario := range map[string]func(w *workstation, drive string, interrupt func()){
		"the first card": func(w *workstation, drive string, interrupt func()) {
			interrupt()
			w.run("pi", true, drive, kafka)
			w.run("gateway-2", false, flash(w.t, userData))
		},
		"the second card": func(w *workstation, drive string, interrupt func()) {
			w.run("pi", true, flash(w.t, userData), kafka)
			interrupt()
			expect(w.t, w.run("gateway-2", false, drive, kafka), "It joins the site")
		},
		"the first card once more": func(w *workstation, drive string, interrupt func()) {
			w.run("pi", true, drive, kafka)
			interrupt()
			w.run("pi", true, drive, kafka)
		},
		"the first card after it has run": func(w *workstation, drive string, interrupt func()) {
			w.run("pi", true, drive, kafka)
			boot(w.t, drive)
			interrupt()
			expect(w.t, w.run("pi", false, drive, kafka), "keeps its records")
		},
		"the first card is booted in between": func(w *workstation, drive string, interrupt func()) {
			interrupt()
			_, isComplete := readFiles(w.t, drive)["cistern/setup"]
			if !isComplete {
				writeFiles(w.t, drive, map[string]string{"cmdline.txt": "rootwait\n"})
			}
			w.run("pi", true, drive, kafka)
		},
		"another card comes in between": func(w *workstation, drive string, interrupt func()) {
			interrupt()
			var firsts int
			for _, d := range []string{flash(w.t, "hostname: other"), drive} {
				_, err := w.try(d, kafka)
				await.NoError(w.t, err)
				if _, starts := readFiles(w.t, d)["cistern/first.json"]; starts {
					firsts++
				}
			}
			if firsts != 1 {
				w.t.Errorf("%d cards start the site, want 1", firsts)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			for flush, wasKilled := 1, true; wasKilled && !t.Failed(); flush++ {
				t.Logf("killed at flush %d", flush)
				w := newWorkstation(t)
				drive := flash(t, userData)
				scenario(w, drive, func() { wasKilled = killAtFlush(t, flush, drive, kafka) })
				if !wasKilled && flush == 1 {
					t.Fatal("strace has not killed the command")
				}
			}
		})
	}
}

// killAtFlush runs the command, and reports whether it got as far as its nth flush.
func killAtFlush(t *testing.T, n int, args ...string) bool {
	child := exec.Command("strace", "-f", "-o", os.DevNull, "-e", "trace=fsync", "-e", fmt.Sprint("inject=fsync:signal=KILL:when=", n),
		os.Args[0], "-test.run=^TestInterruptedRun$")
	child.Env = append(os.Environ(), childArgs+"="+strings.Join(args, "\n"), "TMPDIR="+t.TempDir())
	out, err := child.CombinedOutput()
	if err != nil && err.Error() != "signal: killed" {
		t.Fatalf("%v\n%s", err, out)
	}
	return err != nil
}
