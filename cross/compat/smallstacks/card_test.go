//go:build e2e && verify && linux

package smallstacks

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"cistern/agent/config"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// card is the first SD card of a site, and the workstation that makes it.
type card struct {
	*testing.T
	name        string // the gateway's
	home        string
	site, drive string
}

// newCard makes a card with a static address. A long name makes the certificate larger than the devices' buffers.
func newCard(t *testing.T, name string) *card {
	home := t.TempDir()
	c := &card{t, name, home, filepath.Join(home, "plant"), filepath.Join(home, "bootfs")}
	c.write(c.drive+"/meta-data", "")
	c.write(c.drive+"/kernel8.img", "")
	c.write(c.drive+"/cmdline.txt", "resize\n")
	c.write(c.drive+"/user-data", "#cloud-config\nhostname: "+name+"\n")
	c.write(home+"/cross/packaging/makedeb/empty.deb", "")
	c.write(home+"/bin/go", "#!/bin/sh\necho cross/packaging/makedeb/empty.deb\n") // in place of the package's build
	await.NoError(t, os.Chmod(home+"/bin/go", 0o700))
	c.prepare("--first")
	c.configure("")
	return c
}

func (c *card) write(file, text string) {
	await.NoError(c, os.MkdirAll(filepath.Dir(file), 0o700))
	await.NoError(c, os.WriteFile(file, []byte(text), 0o600))
}

func (c *card) read(file string) string {
	text, err := os.ReadFile(file)
	await.NoError(c, err)
	return string(text)
}

// prepare runs the command for SD cards.
func (c *card) prepare(flags ...string) {
	command := exec.CommandContext(await.Context(c), filepath.Join(bin, "card"), append(flags, "--site", c.site, c.drive)...)
	command.Dir = c.home
	command.Env = []string{"HOME=" + c.home, "PATH=" + c.home + "/bin"}
	if out, err := command.CombinedOutput(); err != nil {
		c.Fatalf("card: %v\n%s", err, out)
	}
}

// configure sets the gateway's options, and prepares the card again.
func (c *card) configure(options string) {
	c.write(c.site+"/gateways/"+c.name+".toml", options+"\n[machine]\nhostname = '"+c.name+"'\naddress = '"+gatewayAddress+"/24'\n")
	c.prepare()
}

// siteName returns the name by which devices find the site.
func (c *card) siteName() string {
	conf, _, err := config.LoadForSDCard(c.site, "")
	await.NoError(c, err)
	return conf.VIPName()
}

// boot runs the gateway with the card's files until the test ends, and waits until it listens at address.
func (c *card) boot(address string) {
	dir := filepath.Join(c.home, "gateway")
	await.NoError(c, os.Rename(c.drive+"/cistern/site", dir))
	c.write(dir+"/data/site.json", c.read(c.drive+"/cistern/first.json"))
	c.write(dir+"/gateway.toml", "gateway.data = 'data'\nstatus.socket = '/run/cistern.sock'\n"+c.read(dir+"/gateway.toml"))
	await.NoError(c, syscall.Sethostname([]byte(c.name)))
	start(c.T, filepath.Join(bin, "cistern"), "run", "--config", dir+"/cistern.toml")
	await.True(c, func() bool {
		conn, err := net.Dial("tcp", address+":8883")
		return err == nil && conn.Close() == nil
	}, "the gateway to listen at %s", address)
}

// password returns that of the user admin.
func (c *card) password() string { return strings.TrimSpace(c.read(c.site + "/admin.password")) }

// start runs a server until the test ends, and shows its output if the test fails.
func start(t *testing.T, name string, args ...string) {
	var log await.Buffer
	server := exec.Command(name, args...)
	server.Stdout, server.Stderr = &log, &log
	server.SysProcAttr = rig.ChildAttributes()
	await.NoError(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Signal(syscall.SIGTERM) // it may have failed
		if err := server.Wait(); err != nil || t.Failed() {
			t.Logf("%s: %v\n%s", name, err, &log)
		}
	})
}
