package porttest

import (
	"net"
	"runtime"
	"testing"
)

func TestReserve(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("claiming a port requires Linux")
	}
	given := map[string]bool{}
	for range 50 {
		addr := Reserve(t)
		if given[addr] {
			t.Fatalf("%s was handed out twice", addr)
		}
		given[addr] = true
	}
	for addr := range given {
		tcp, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer tcp.Close()
	}
}

func TestPortIsNotClaimedTwice(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("claiming a port requires Linux")
	}
	port, release, err := Claim()
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := claim(port); err == nil {
		t.Errorf("port %d was handed out twice", port)
	}
	release()
	// Another process may have just claimed it, but is unlikely to do so three times in a row.
	for try := 1; ; try++ {
		if _, release, err = claim(port); err == nil {
			release()
			return
		}
		if try == 3 {
			t.Fatalf("port %d after its release: %v", port, err)
		}
		if port, release, err = Claim(); err != nil {
			t.Fatal(err)
		}
		release()
	}
}

func TestBoundPortIsNotClaimed(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("claiming a port requires Linux")
	}
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	if _, _, err := claim(udp.LocalAddr().(*net.UDPAddr).Port); err == nil {
		t.Error("claim succeeded for a bound port")
	}
}
