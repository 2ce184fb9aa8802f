// Command makedeb builds Cistern's Debian packages, and prints their paths. It needs only Go, on any operating
// system. `make deb`, `make release` and ./cross/card run it:
//
//	go run -C cross/packaging/makedeb . -out build/deb arm64 armhf
//
// Relative paths start at the root of the repository. The same commit and Go version produce the same package.
// It is a module of its own, which keeps nfpm's dependencies out of the gateway's.
package main

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/deb"
)

const (
	root       = "../../.."
	definition = "cross/packaging/makedeb/nfpm.yaml"
	gateway    = "./agent/cistern"
)

// targets has Go's settings for each Debian architecture, at the oldest processor that it runs on. armhf means
// ARMv7 in Debian, but ARMv6 on Raspberry Pi OS.
var targets = map[string][]string{
	"armhf": {"GOARCH=arm", "GOARM=6"},
	"arm64": {"GOARCH=arm64", "GOARM64=v8.0"},
	"amd64": {"GOARCH=amd64", "GOAMD64=v1"},
}

// neutral overrides the settings of the host that would change a binary.
var neutral = []string{"GOOS=linux", "CGO_ENABLED=0", "GOFLAGS=-buildvcs=false", "GOWORK=off", "GOEXPERIMENT=", "GOFIPS140=off"}

type builder struct {
	version     string
	out         string
	compression string
}

func main() {
	log.SetFlags(0)
	var b builder
	flag.StringVar(&b.version, "version", "", "the `VERSION` of the packages; by default, that of the source tree")
	flag.StringVar(&b.out, "out", "build/deb", "the `DIRECTORY` for the packages")
	flag.StringVar(&b.compression, "compression", "xz", "xz, or gzip, which is larger and much faster; the dpkg of Debian 11 has no zstd")
	flag.Parse()
	if err := b.run(flag.Args()); err != nil {
		log.Fatal(err)
	}
}

func (b *builder) run(architectures []string) (err error) {
	for _, arch := range architectures {
		if targets[arch] == nil {
			return fmt.Errorf("unknown architecture %q: use armhf, arm64 or amd64", arch)
		}
	}
	if err := os.Chdir(root); err != nil {
		return err
	}
	if b.version == "" {
		if b.version, err = runGo(nil, "run", "./cross/packaging/version"); err != nil {
			return err
		}
	}
	// nfpm and the man pages take their dates from this variable.
	epoch := cmp.Or(os.Getenv("SOURCE_DATE_EPOCH"), lastCommit("%ct"), strconv.FormatInt(time.Now().Unix(), 10))
	if err := os.Setenv("SOURCE_DATE_EPOCH", epoch); err != nil {
		return err
	}
	if err := writeDocuments(b.version); err != nil {
		return err
	}
	for _, arch := range architectures {
		file, err := b.build(arch)
		if err != nil {
			return fmt.Errorf("the package for %s: %w", arch, err)
		}
		fmt.Println(file)
	}
	return nil
}

// build compiles the gateway for an architecture, packs it, and returns the package's path.
func (b *builder) build(arch string) (file string, err error) {
	program := "build/linux-" + arch + "/cistern"
	linker := linkerFlags(b.version) + " -X cistern/agent/cli.commit=" + lastCommit("%H")
	if _, err := runGo(slices.Concat(neutral, targets[arch]), "build", "-trimpath", "-ldflags="+linker, "-o", program, gateway); err != nil {
		return "", err
	}
	variables := map[string]string{"PROGRAM": program, "ARCH": arch, "VERSION": b.version}
	config, err := nfpm.ParseFileWithEnvMapping(definition, func(name string) string { return variables[name] })
	if err != nil {
		return "", err
	}
	info, err := config.Get("deb")
	if err != nil {
		return "", err
	}
	info.Deb.Compression = b.compression
	var content bytes.Buffer
	if err := deb.Default.Package(nfpm.WithDefaults(info), &content); err != nil {
		return "", err
	}
	if err := os.MkdirAll(b.out, 0o755); err != nil {
		return "", err
	}
	file = filepath.Join(b.out, "cistern_"+b.version+"_"+arch+".deb")
	return file, os.WriteFile(file, content.Bytes(), 0o644)
}

func linkerFlags(version string) string { return "-s -w -X cistern/agent/cli.version=" + version }

// runGo runs the go command with additional environment variables, and returns its output.
func runGo(env []string, args ...string) (string, error) {
	c := exec.Command("go", args...)
	c.Env = append(os.Environ(), env...)
	c.Stderr = os.Stderr
	out, err := c.Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(out)), nil
}

// lastCommit returns a field of the last commit in git's format, or "" without git or a clone.
func lastCommit(format string) string {
	out, _ := exec.Command("git", "log", "-1", "--format="+format).Output()
	return strings.TrimSpace(string(out))
}
