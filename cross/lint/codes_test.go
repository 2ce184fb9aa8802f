package lint

import (
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/agent/api"
)

var (
	// A code is in backticks, or in parentheses in the output of a command.
	codeInDocs  = regexp.MustCompile("[`(]([A-Z]+(?:_[A-Z]+)+)[`),]")
	alertInDocs = regexp.MustCompile(`\b(Cistern[A-Z]\w+)`)
	alertRule   = regexp.MustCompile(`- alert: (\w+)`)

	// notACode matches the environment variables and other constants that look like warning codes.
	notACode = regexp.MustCompile(`^(AWS|CAP|CISTERN|FALLOC|HTTPS|SASL|TLS)_|_(KEY|ONCE|PREFIX)$|^DAMAGED_ON_DISK$`)
)

func TestDocsNameOnlyExistingWarningsAndAlerts(t *testing.T) {
	alerts := matches(t, alertRule, filepath.Join(root, "docs/monitoring/alerts.yml"))
	for _, path := range textFiles(t) {
		if filepath.Ext(path) != ".md" {
			continue
		}
		for _, name := range matches(t, alertInDocs, path) {
			if !slices.Contains(alerts, name) {
				t.Errorf("%s mentions the alert %s, which is not in alerts.yml", path, name)
			}
		}
		for _, name := range matches(t, codeInDocs, path) {
			if api.Code(name).Rank() < 0 && !isKafkaError(name) && !notACode.MatchString(name) {
				t.Errorf("%s mentions %s, which is not a warning code; if it is something else, add it to notACode", path, name)
			}
		}
	}
}

func isKafkaError(name string) bool {
	for code := int16(1); code < 256; code++ {
		if kerr.TypedErrorForCode(code).Message == name {
			return true
		}
	}
	return false
}
