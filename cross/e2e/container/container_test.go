//go:build verify

package container

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// readOnly is a shell script that runs its arguments with the directory $0 mounted read-only. Buildah has no
// flag for this, and then fails when it exits, so it is only used for commands that get killed.
const readOnly = `mount --bind "$0" "$0" && mount -o remount,ro,bind "$0" && exec "$@"`

// container is a buildah container.
type container struct {
	name, root string
	emulator   string // emulator binary for a foreign CPU, or ""
}

func run(t *testing.T, line ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s%s", line, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// build builds the image and creates a container with the mount points that buildah needs.
func build(t *testing.T, platform, emulator string) *container {
	t.Setenv("BUILDAH_ISOLATION", "chroot")
	storage, config := t.TempDir(), filepath.Join(t.TempDir(), "storage.conf")
	rigtest.Must(t, os.WriteFile(config, []byte("[storage]\ndriver = 'vfs'\ngraphroot = '"+storage+"'\nrunroot = '"+storage+"'"), 0o644))
	t.Setenv("CONTAINERS_STORAGE_CONF", config)
	run(t, "make", "-C", "../../..", "container", "PLATFORM="+platform)
	c := &container{name: run(t, "buildah", "from", "--pull=never", "--platform", platform, "cistern"), emulator: emulator}
	c.root = run(t, "buildah", "mount", c.name)
	run(t, "sh", "-c", `cd "$0" && mkdir dev proc sys run && touch run/.containerenv etc/hosts etc/hostname etc/resolv.conf`, c.root)
	if emulator != "" {
		t.Setenv("GODEBUG", "asyncpreemptoff=1") // see check_arm in .ci/checks
		run(t, "cp", "/usr/bin/"+emulator, c.root+"/usr/bin/")
	}
	return c
}

// line returns the command line that runs cistern in the container with the given buildah flags. All of its
// processes exit when the first one does.
func (c *container) line(isReadOnly bool, flags string, args ...string) []string {
	line := []string{"unshare", "--mount", "--pid", "--kill-child", "--mount-proc"}
	if isReadOnly {
		line = append(line, "sh", "-c", readOnly, c.root)
	}
	line = append(line, strings.Fields("buildah run --env GODEBUG="+os.Getenv("GODEBUG")+" "+flags+" "+c.name+" -- "+c.emulator+" /usr/bin/cistern")...)
	return append(line, args...)
}

// start runs a gateway and waits until its log contains text.
func start(t *testing.T, line []string, text string) *rig.Process {
	t.Helper()
	p, err := rig.Start(nil, line[0], line[1:]...)
	rigtest.Must(t, err)
	t.Cleanup(p.Kill)
	if !await.Until(func() bool { return strings.Contains(p.Output(), text) }) {
		t.Fatalf("want %q in the log:\n%s", text, p.Output())
	}
	return p
}

// volume returns the flag for a volume that is owned like the image's /data and holds a config with the given
// port.
func (c *container) volume(t *testing.T, port string) string {
	dir := t.TempDir()
	run(t, "chown", "--reference", c.root+"/data", dir)
	rigtest.Must(t, os.WriteFile(dir+"/cistern.toml", []byte("[[mqtt.listener]]\naddress = '127.0.0.1:"+port+"'"), 0o644))
	return "-v " + dir + ":/data"
}

func TestNameAndRecordsOutliveTheContainer(t *testing.T) {
	for platform, emulator := range map[string]string{
		"linux/amd64": "qemu-x86_64-static", "linux/arm64": "qemu-aarch64-static", "linux/arm/v7": "qemu-arm-static",
	} {
		t.Run(platform, func(t *testing.T) {
			if platform == "linux/"+runtime.GOARCH {
				emulator = ""
			}
			c := build(t, platform, emulator)
			number, err := rig.FreePort()
			rigtest.Must(t, err)
			port := strconv.Itoa(number)
			volume := c.volume(t, port)
			first := start(t, c.line(true, volume+" --hostname first", "run"), "msg=ready")
			run(t, "mosquitto_pub", "-p", port, "-q", "1", "-t", "plant/temp", "-m", "71.3")
			first.Kill()

			start(t, c.line(true, volume+" --hostname second", "run"), "name=first")
			await.True(t, func() bool { return exec.Command("mosquitto_pub", "-p", port, "-t", "x", "-n").Run() == nil }, "the gateway")
			if out := run(t, c.line(false, volume, "tail", "#", "--from", "beginning", "--follow=false")...); !strings.Contains(out, "71.3") {
				t.Errorf("the record is gone: %q", out)
			}
			if out := run(t, c.line(false, volume, "status")...); strings.Contains(out, "DATA_VOLATILE") {
				t.Errorf("a warning despite the volume:\n%s", out)
			}
		})
	}
}

func TestImageIsUnprivilegedAndAsksForAVolume(t *testing.T) {
	c := build(t, "linux/"+runtime.GOARCH, "")
	var image struct {
		Docker struct {
			Config struct {
				User        string
				Healthcheck struct{ Test []string }
			}
		}
	}
	rigtest.Must(t, json.Unmarshal([]byte(run(t, "buildah", "inspect", "--type", "image", "cistern")), &image))
	if got := image.Docker.Config; got.User != "65532:65532" || strings.Join(got.Healthcheck.Test, " ") != "CMD cistern status" {
		t.Errorf("got %+v, want an ordinary user, and a health check without a shell", got)
	}
	run(t, "grep", "-q", "BEGIN CERTIFICATE", c.root+"/etc/ssl/certs/ca-certificates.crt")
	start(t, c.line(true, "", "run"), "hint: the data directory needs a volume that user 65532 can write to")
	start(t, append([]string{"unshare", "--net"}, c.line(false, "", "run")...), "DATA_VOLATILE")
}
