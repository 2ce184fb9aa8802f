// Command version prints the version of the source tree in the current directory. A release has the newest
// numbered heading of CHANGELOG.md, such as 0.10.0. Later commits add their number and hash: 0.10.0+12.g2ad84d3.
//
// It imports only the standard library, because every build runs it. It works without git.
package main

import (
	"cmp"
	"fmt"
	"log"
	"os"
	"os/exec"
	"regexp"
	"strings"
)

const changelog = "CHANGELOG.md"

var (
	anyHeading     = regexp.MustCompile(`(?m)^## .*`)
	releaseHeading = regexp.MustCompile(`(?m)^## ([0-9]\S*).*`)
)

func main() {
	log.SetFlags(0)
	text, err := os.ReadFile(changelog)
	if err != nil {
		log.Fatalf("%v: run this command in the root of the repository", err)
	}
	match := releaseHeading.FindStringSubmatch(string(text))
	if match == nil {
		log.Fatalf("%s has no heading with a version", changelog)
	}
	heading, release := match[0], match[1]
	switch {
	case isClone():
		fmt.Println(release + suffix(heading, release))
	case anyHeading.FindString(string(text)) != heading: // an archive of the source, with unreleased changes
		fmt.Println(release + "+dev")
	default:
		fmt.Println(release)
	}
}

func isClone() bool {
	_, err := os.Stat(".git") // git would also find a repository in a parent directory
	return err == nil && git("rev-parse", "HEAD") != ""
}

// suffix returns what distinguishes the working tree from the release.
func suffix(heading, release string) string {
	commit := git("rev-parse", "--short=7", "HEAD")
	tagged := git("rev-parse", "--quiet", "--verify", "refs/tags/v"+release)
	base := tagged
	if base == "" { // until there is a tag, the release is the commit that wrote the heading
		base = git("log", "-1", "--format=%H", "-S"+heading, "--", changelog)
	}
	count := git("rev-list", "--count", cmp.Or(base, "HEAD")+"..HEAD")
	switch {
	case git("diff", "--name-only", "HEAD") != "":
		return "+" + count + ".g" + commit + ".dirty"
	case count != "0":
		return "+" + count + ".g" + commit
	case tagged == "" && git("rev-parse", "--is-shallow-repository") != "false": // it may lack the release's commit
		return "+g" + commit
	}
	return ""
}

// git returns the output of a git command, or "" if it fails.
func git(args ...string) string {
	out, err := exec.Command("git", args...).Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}
