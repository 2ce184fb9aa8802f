package mosquitto

import (
	"bytes"
	"fmt"
	"regexp"

	"cistern/bridge/auth/acl"
)

// tabBeforeTopic matches a rule such as "topic read<TAB>a/b". The gateway reads it as intended, but Mosquitto
// treats the access type as part of the topic, so the rule grants nothing useful there.
var tabBeforeTopic = regexp.MustCompile(`(?m)^ *(topic|pattern) +(read|write|readwrite)\t+\S+\s*$`)

// checkACL returns an error unless an ACL file is valid and grants no more on a gateway than it does in
// Mosquitto.
func checkACL(f namedFile) error {
	if err := acl.Check(f.path, f.content); err != nil {
		return err
	}
	if at := tabBeforeTopic.FindIndex(f.content); at != nil {
		line := 1 + bytes.Count(f.content[:at[0]], []byte("\n"))
		return fmt.Errorf("%s:%d: Mosquitto does not treat the tab as a separator, so this rule has had no effect", f.path, line)
	}
	return nil
}
