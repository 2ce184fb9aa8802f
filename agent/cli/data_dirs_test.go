package cli

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"flag"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/await"
	"cistern/segstore"
)

// testdata/data_dirs contains data directories as written by past releases. To add those of a release:
//
//	go test -ldflags='-X cistern/agent/cli.version=0.10.0' ./agent/cli -run TestDirsOfReleases -release 0.10.0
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
			s, upstream := newScript(t), startUpstream(t)
			unpackDir(t, file, s.dir)
			s.write("uplink.toml", readFiles(t, s.dir)["cistern.toml"]+uplinkTo(upstream))
			s.run(file, "cistern check\nstart\ncistern user\nstdout '^press-7$'\ncistern config show\nstdout 'level = .warn.'")
			s.awaitBacklog(dirRecords)
			if got := s.receive("panel", "lamp"); got != "on" {
				t.Errorf("got the retained message %q, want on", got)
			}
			if got := s.receive("valve", ""); got != "open" {
				t.Errorf("got %q from the session, want open", got)
			}
			s.run(file, "stop\nstart --config uplink.toml")
			await.True(t, func() bool { _, n := readUpstream(t, upstream); return n >= dirRecords }, "all records upstream")
			s.awaitBacklog(0)
			checkDrained(t, upstream, 0, dirRecords, dirTopics)
		})
	}
}

// writeDir runs a gateway, and kills it.
func writeDir(t *testing.T, kind string) *script {
	s := newScript(t)
	s.write("users", "")
	s.write("cistern.toml", "[gateway]\nname = 'gateway-1'\n"+dirKinds[kind]+listener+"anonymous = true\n"+
		"[internal]\nsegment_bytes = '2MiB'\n[[stream]]\nname = 'mqtt'\npartitions = 3\n[[stream]]\nname = 'local'\npartitions = 1\ndrain = false\n"+
		"[[mqtt.route]]\nfilter = '+'\nstream = 'local'\n")
	s.run(kind, "cistern site init --key-file site.key") // also creates the operator key, for the site config
	s.run(kind, "start\ncistern user add press-7 --generate\ncistern config set log.level=warn --force")
	valve := s.session("valve", nil)
	s.mustRespond(valve.Subscribe("valve", 1, nil))
	valve.Disconnect(0)
	s.run(kind, "stop\nstart")
	control := s.session("control", nil)
	s.mustRespond(control.Publish("valve", 1, false, "open"))
	s.mustRespond(control.Publish("lamp", 1, true, "on"))
	control.Disconnect(0)
	s.publishMany(0, dirRecords, dirTopics)
	s.run(kind, "kill")
	return s
}

func (s *script) awaitBacklog(records int64) {
	s.Helper()
	await.True(s, func() bool {
		d, err := s.status()
		return err == nil && d.BacklogTotal().Records == records
	}, "a backlog of %d records", records)
}

func (s *script) mustRespond(token mqtt.Token) {
	s.Helper()
	await.NoError(s, awaitResponse(token))
}

// session connects a client with a persistent session.
func (s *script) session(id string, handle mqtt.MessageHandler) mqtt.Client {
	s.Helper()
	d, err := s.status()
	await.NoError(s, err)
	c := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + d.MQTT.Listeners[0].Address).SetClientID(id).SetCleanSession(false).
		SetConnectTimeout(await.Limit).SetKeepAlive(0).SetAutoReconnect(false).SetDefaultPublishHandler(handle))
	s.mustRespond(c.Connect())
	return c
}

// receive returns the payload of the first message for a client. It subscribes to filter, unless that is "".
func (s *script) receive(id, filter string) string {
	s.Helper()
	payloads := make(chan string, 10)
	c := s.session(id, func(_ mqtt.Client, m mqtt.Message) { payloads <- string(m.Payload()) })
	defer c.Disconnect(0)
	if filter != "" {
		s.mustRespond(c.Subscribe(filter, 1, nil))
	}
	return await.Value(s, payloads, "a message for %s", id)
}

// readFiles returns the content of each regular file below dir, by its relative path.
func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, path))
		files[path] = string(b)
		return err
	})
	await.NoError(t, err)
	return files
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

func unpackDir(t *testing.T, file, dir string) {
	t.Helper()
	b, err := os.ReadFile(file)
	await.NoError(t, err)
	plain, err := gzip.NewReader(bytes.NewReader(b))
	await.NoError(t, err)
	archive := tar.NewReader(plain)
	for h, err := archive.Next(); err != io.EOF; h, err = archive.Next() {
		await.NoError(t, err)
		content, err := io.ReadAll(archive)
		path := filepath.Join(dir, h.Name)
		if filepath.Base(path) == "cistern.toml" { // not part of the data directory: its options have changed since
			content = bytes.Replace(content, []byte("[storage]\nsegment_bytes"), []byte("[internal]\nsegment_bytes"), 1)
		}
		await.NoError(t, errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)))
	}
}

// Every command that opens a data directory rejects one with a later format, reports its version, and changes
// nothing.
func TestLaterFormatIsRejected(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	files, err := filepath.Glob("testdata/data_dirs/*-site.tar.gz")
	if len(files) == 0 {
		t.Fatal("there is no data directory of a site", err)
	}
	unpackDir(t, files[0], s.dir)
	text, err := msgpack.Marshal(map[string]any{"Version": segstore.Format + 1, "Writer": "7.1.0", "Logs": "of another type"})
	await.NoError(t, err)
	manifest := binary.BigEndian.AppendUint32(nil, uint32(len(text)))
	manifest = binary.BigEndian.AppendUint32(manifest, crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli)))
	s.write("cistern-data/witness", string(append(manifest, text...)))
	s.write("cistern-data/settings.json", "a start would repair this")
	s.write("cistern-data/settings/site.toml", "")
	before := readFiles(t, s.dir)
	for _, command := range []string{"run", "check", "dump", "dump cistern-data/segments/00000000.seg", "export --out out", "site remove gone --yes", "site remove --yes", "check cistern.toml"} {
		s.run(command, "! cistern "+command+"\nstderr 'Cistern 7.1.0 wrote the directory and can open it$'\nstderr 'nothing was changed. Install that version'")
		if after := readFiles(t, s.dir); !maps.Equal(before, after) {
			t.Fatalf("%s has changed the directory: %s", command, strings.Join(slices.Sorted(maps.Keys(after)), " "))
		}
	}
}

// A data directory with files of a version before 0.9.0 is rejected and left unchanged.
func TestFilesBeforeFirstReleaseAreRejected(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"meta.db", "quarantine/mqtt-3@1.batch"} {
		s := newScript(t)
		unpackDir(t, "testdata/data_dirs/0.9.0-site.tar.gz", s.dir)
		path := filepath.Join(s.dir, "cistern-data", file)
		await.NoError(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("records"), 0o600)))
		s.write("cistern-data/settings.json", "a start would repair this")
		before := readFiles(t, s.dir)
		for _, command := range []string{"run", "check", "dump", "export --out out", "site remove --yes"} {
			s.run(command, "! cistern "+command+"\nstderr '"+file+": this version can.t read its format: drain or export the records with the version that wrote'")
			if !maps.Equal(before, readFiles(t, s.dir)) {
				t.Fatalf("%s has changed the directory with %s", command, file)
			}
		}
	}
}
