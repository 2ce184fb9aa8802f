//go:build e2e && verify && linux

package smallstacks

import (
	"bufio"
	"bytes"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/bridge/auth/certs"
	"cistern/gossip/base/await"
)

// The stacks of programs/device.c. All but pinsKey check the name and the dates.
const (
	needsRSAFromCA = "tasmota-ca"
	pinsKey        = "tasmota-fingerprint"
)

var libraries = []string{"mbedtls", "bearssl", "wolfssl"}

func TestFirstCard(t *testing.T) {
	c := newCard(t, "pi-1")
	c.boot(gatewayAddress)
	c.checkResolvers(gatewayAddress)
	for _, host := range []string{c.siteName(), "pi-1.local", gatewayAddress} {
		c.checkLogins(append(libraries, needsRSAFromCA, pinsKey), gatewayAddress, host)
	}

	t.Log("the programs do check")
	for _, stack := range append(libraries, needsRSAFromCA) {
		if c.logIn(stack, gatewayAddress, virtualIP, time.Now()) == nil {
			t.Errorf("%s accepts an address that the certificate lacks", stack)
		}
		if c.logIn(stack, gatewayAddress, gatewayAddress, time.Unix(0, 0).AddDate(-1, 0, 0)) == nil {
			t.Errorf("%s accepts the certificate before it is valid", stack)
		}
	}
}

func TestVirtualIP(t *testing.T) {
	c := newCard(t, strings.Repeat("long-", 7)+"name")
	c.configure("site.virtual_ip = '" + virtualIP + "/24'")
	c.boot(virtualIP)
	c.checkResolvers(virtualIP)
	for _, host := range []string{c.siteName(), virtualIP} {
		c.checkLogins(append(libraries, needsRSAFromCA, pinsKey), virtualIP, host)
	}
}

// A site from version 0.10.0 has a CA with an ECDSA key, which only needsRSAFromCA can't use.
func TestEarlierCA(t *testing.T) {
	c := newCard(t, "pi-1")
	await.NoError(t, certs.Request{CommonName: "CA of plant", IsCA: true}.Issue(c.site+"/ca.pem", c.site+"/ca.key"))
	c.prepare()
	c.boot(gatewayAddress)
	for _, host := range []string{c.siteName(), gatewayAddress} {
		c.checkLogins(append(libraries, pinsKey), gatewayAddress, host)
	}
}

// checkLogins checks that devices get in, also with a clock that has just started or is far ahead.
func (c *card) checkLogins(stacks []string, address, host string) {
	c.Helper()
	for _, stack := range stacks {
		for _, now := range []time.Time{time.Unix(1, 0), time.Now(), time.Now().AddDate(80, 0, 0)} {
			if err := c.logIn(stack, address, host, now); err != nil {
				c.Errorf("%s, to %s in %d: %v", stack, host, now.Year(), err)
			}
		}
	}
}

// logIn connects a device to address, where it expects a certificate for host.
func (c *card) logIn(stack, address, host string, now time.Time) error {
	trusted := c.site + "/ca.pem"
	if stack == pinsKey {
		trusted = c.home + "/gateway/tls.pem"
	}
	block, _ := pem.Decode([]byte(c.read(trusted)))
	c.write(c.home+"/trusted.der", string(block.Bytes))

	connect := packets.NewControlPacket(packets.Connect).(*packets.ConnectPacket)
	connect.ProtocolName, connect.ProtocolVersion, connect.CleanSession = "MQTT", 4, true
	connect.UsernameFlag, connect.Username = true, "admin"
	connect.PasswordFlag, connect.Password = true, []byte(c.password())
	var request, problem bytes.Buffer
	await.NoError(c, connect.Write(&request))

	conn, err := net.Dial("tcp", address+":8883")
	await.NoError(c, err)
	defer conn.Close()
	socket, err := conn.(*net.TCPConn).File()
	await.NoError(c, err)
	defer socket.Close()
	await.NoError(c, syscall.SetNonblock(int(socket.Fd()), false))

	device := exec.CommandContext(await.Context(c), filepath.Join(bin, "device"), stack, host, c.home+"/trusted.der", strconv.FormatInt(now.Unix(), 10))
	device.Stdin, device.Stderr, device.ExtraFiles = &request, &problem, []*os.File{socket}
	if response, err := device.Output(); err != nil || !slices.Equal(response, []byte{0x20, 2, 0, 0}) {
		return fmt.Errorf("got the response %x, want a CONNACK: %s", response, &problem)
	}
	return nil
}

// checkResolvers checks that the site's name leads to an address.
func (c *card) checkResolvers(want string) {
	c.Helper()
	name := c.siteName()
	if got := c.askAvahi(name); !strings.HasSuffix(got, " "+want) {
		c.Errorf("avahi: got %q for %s, want %s", got, name, want)
	}
	for _, query := range [][]string{{name, "4"}, {name, "6"}, {strings.Replace(name, "-vip", "-VIP", 1), "4"}} {
		args := append([]string{"netns", "exec", deviceHost, filepath.Join(bin, "resolver"), "eth0", lwIPAddress}, query...)
		if got, _ := exec.CommandContext(await.Context(c), "ip", args...).CombinedOutput(); string(got) != want+"\n" {
			c.Errorf("lwIP, IPv%s first: got %q for %s, want %s", query[1], got, query[0], want)
		}
	}
}

// askAvahi starts avahi on the devices' host, and returns its response, as libnss-mdns gets it.
func (c *card) askAvahi(name string) string {
	c.write(c.home+"/avahi.conf", "[server]\nhost-name=laptop\nenable-dbus=no\nuse-ipv6=no\n")
	start(c.T, "ip", "netns", "exec", deviceHost, "avahi-daemon", "--no-drop-root", "--no-chroot", "--no-rlimits", "--file", c.home+"/avahi.conf")
	var conn net.Conn
	await.True(c, func() bool {
		conn, _ = net.Dial("unix", "/run/avahi-daemon/socket")
		return conn != nil
	}, "avahi to start")
	defer conn.Close()
	fmt.Fprintf(conn, "RESOLVE-HOSTNAME-IPV4 %s\n", name)
	response, err := bufio.NewReader(conn).ReadString('\n')
	await.NoError(c, err)
	return strings.TrimSpace(response)
}
