//go:build e2e

package cli

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"cistern/gossip/base/await"
)

// testdata/data_dirs contains data directories as written by past releases. To add those of a release:
//
//	go test -tags e2e -ldflags='-X cistern/agent/cli.version=0.10.0' ./agent/cli -run TestDirsOfReleases -release 0.10.0
//
// Never regenerate the files of a published release. Those of the third release before the next one may be
// deleted.
var release = flag.String("release", "", "add the data directories of this `VERSION` to testdata/data_dirs")

// dirKinds has the config for each kind of directory, without an uplink.
var dirKinds = map[string]string{
	"alone": "[mqtt]\npassword_file = 'users'\n",
	"site":  "[site]\nkey_file = 'site.key'\ngossip = '127.0.0.1:0'\nlisten = '127.0.0.1:0'\nbootstrap_expect = 1\n",
}

// Each directory has the values 0 to dirRecords-1 in its backlog, on dirTopics topics.
const dirRecords, dirTopics = 60, 5

// This version opens the data directories of earlier releases, drains their backlog, and preserves their
// users, site config, retained messages and sessions.
func TestDirsOfReleases(t *testing.T) {
	t.Parallel()
	for kind := range dirKinds {
		if *release != "" {
			packDir(t, writeDir(t, kind).dir, filepath.Join("testdata", "data_dirs", *release+"-"+kind+".tar.gz"))
		}
	}
	files, err := filepath.Glob("testdata/data_dirs/*.tar.gz")
	if err != nil || len(files) < len(dirKinds) {
		t.Fatalf("got the directories %q, %v; want one of each kind at least", files, err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			t.Parallel()
			g, upstream := newGateway(t), startUpstream(t)
			unpackDir(t, file, g.dir)
			g.write("uplink.toml", readFiles(t, g.dir)["cistern.toml"]+uplinkTo(upstream))
			g.run("check")
			g.start()
			g.run("user").wantStdout("^press-7$")
			g.run("config show").wantStdout("level = .warn.")
			g.awaitBacklog(dirRecords)
			if got := g.receive("panel", "lamp"); got != "on" {
				t.Errorf("got the retained message %q, want on", got)
			}
			if got := g.receive("valve", ""); got != "open" {
				t.Errorf("got %q from the session, want open", got)
			}
			g.restart("--config", "uplink.toml")
			await.True(t, func() bool { _, n := readUpstream(t, upstream); return n >= dirRecords }, "all records upstream")
			g.awaitBacklog(0)
			checkDrained(t, upstream, 0, dirRecords, dirTopics)
		})
	}
}

// writeDir runs a gateway, and kills it.
func writeDir(t *testing.T, kind string) *realGateway {
	g := newGateway(t)
	g.write("users", "")
	g.write("cistern.toml", "[gateway]\nname = 'gateway-1'\n"+dirKinds[kind]+listener+"anonymous = true\n"+
		"[internal]\nsegment_bytes = '2MiB'\n[[stream]]\nname = 'mqtt'\npartitions = 3\n[[stream]]\nname = 'local'\npartitions = 1\ndrain = false\n"+
		"[[mqtt.route]]\nfilter = '+'\nstream = 'local'\n")
	g.run("site init --key-file site.key") // also creates the operator key, for the site config
	g.start()
	g.run("user add press-7 --generate")
	g.run("config set log.level=warn --force")
	valve := g.session("valve", nil)
	g.mustRespond(valve.Subscribe("valve", 1, nil))
	valve.Disconnect(0)
	g.restart()
	control := g.session("control", nil)
	g.mustRespond(control.Publish("valve", 1, false, "open"))
	g.mustRespond(control.Publish("lamp", 1, true, "on"))
	control.Disconnect(0)
	g.publishMany(0, dirRecords, dirTopics)
	g.kill()
	return g
}

func packDir(t *testing.T, dir, file string) {
	var b bytes.Buffer
	compressed, err := gzip.NewWriterLevel(&b, gzip.BestCompression)
	archive, files := tar.NewWriter(compressed), readFiles(t, dir)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		headerErr := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(files[name]))})
		_, writeErr := io.WriteString(archive, files[name])
		err = errors.Join(err, headerErr, writeErr)
	}
	await.NoError(t, errors.Join(err, archive.Close(), compressed.Close(), os.WriteFile(file, b.Bytes(), 0o644)))
}
