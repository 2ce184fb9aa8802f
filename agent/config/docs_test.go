package config

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

var tomlBlock = regexp.MustCompile("(?s)```toml\n(.*?)```")

// The example configurations in README.md and docs are valid.
func TestConfigurationsInDocs(t *testing.T) {
	root := filepath.Join("..", "..")
	pages, err := filepath.Glob(filepath.Join(root, "docs", "*.md"))
	await.NoError(t, err)
	sections, err := filepath.Glob(filepath.Join(root, "docs", "*", "*.md"))
	await.NoError(t, err)
	found := 0
	for _, page := range slices.Concat(pages, sections, []string{filepath.Join(root, "README.md")}) {
		text, err := os.ReadFile(page)
		await.NoError(t, err)
		for _, m := range tomlBlock.FindAllStringSubmatchIndex(string(text), -1) {
			found++
			line := 1 + strings.Count(string(text[:m[2]]), "\n")
			inputs := []input{{filepath.Base(page), text[m[2]:m[3]]}}
			if strings.Contains(string(inputs[0].text), "[machine]") { // an overlay needs a site's main file
				inputs = append([]input{{"site", []byte("[site]\nkey_file = 'site.key'")}}, inputs...)
			}
			_, d := read(inputs...)
			if err := d.err(); err != nil {
				t.Errorf("the configuration at %s:%d: %v", filepath.Base(page), line, err)
			}
		}
	}
	if found < 5 {
		t.Errorf("found %d configurations, want 5 or more", found)
	}
}

// Each service in the guide has a complete configuration, with TLS and site-specific topics.
func TestHostedGuide(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("..", "..", "docs", "guides", "hosted.md"))
	await.NoError(t, err)
	for _, service := range []string{"Confluent Cloud", "Amazon MSK", "Azure Event Hubs", "Redpanda", "AWS IoT Core"} {
		_, section, _ := strings.Cut(string(text), "\n## "+service+"\n")
		section, _, _ = strings.Cut(section, "\n## ")
		block := tomlBlock.FindStringSubmatch(section)
		if block == nil {
			t.Errorf("%s: no configuration", service)
			continue
		}
		c, err := Parse(service, []byte(block[1]))
		await.NoError(t, err)
		hasTLS, isOwn := c.Uplink.Kafka.TLS.Enabled, strings.Contains(c.Uplink.Kafka.Topic, "{site}")
		if c.Uplink.Upstream() == UpstreamMQTT {
			hasTLS, isOwn = c.Uplink.MQTT.TLS.Enabled, c.Uplink.MQTT.Prefix != ""
		}
		if !hasTLS || !isOwn {
			t.Errorf("%s: got TLS %v and site-specific topics %v, want both", service, hasTLS, isOwn)
		}
	}
}
