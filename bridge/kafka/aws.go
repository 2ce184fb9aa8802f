package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/aws"
)

// beginIAM implements SASL.begin for Amazon MSK, with a request that is signed with AWS Signature
// Version 4. The signature includes this host's time and the region, which comes from the broker's host name
// or from AWS_REGION. credentials is the content of an AWS credentials file.
func beginIAM(ctx context.Context, addr, credentials string) (sasl.Session, []byte, error) {
	auth, err := parseAWSCredentials(credentials)
	if err != nil {
		return nil, nil, fmt.Errorf("credentials_file in [uplink.kafka.sasl]: %w", err)
	}
	auth.UserAgent = "cistern"
	session, message, err := auth.AsManagedStreamingIAMMechanism().Authenticate(ctx, addr)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: use the address provided by AWS, or set AWS_REGION in the environment", err)
	}
	return session, message, nil
}

// errNoAWSKeys is the error for a file that has no credentials.
var errNoAWSKeys = errors.New("it needs the lines aws_access_key_id = ... and aws_secret_access_key = ..., as in ~/.aws/credentials")

// CheckAWSProfile returns an error if an AWS credentials file has no profile that the gateway can use. It accepts a
// file that merely lacks keys: their writer may be waiting for the link, and a gateway must store messages meanwhile.
func CheckAWSProfile(text string) error {
	if _, err := parseAWSCredentials(text); !errors.Is(err, errNoAWSKeys) {
		return err
	}
	return nil
}

// awsProfile is a section of an AWS credentials file.
type awsProfile struct {
	aws.Auth
	source string // the first setting that names another source of credentials, or ""
}

// parseAWSCredentials parses a file in the format of ~/.aws/credentials, which is what tools that rotate
// temporary credentials write. It returns the "default" profile, or the only profile if there is just one.
// Its errors never quote the file's values.
func parseAWSCredentials(text string) (aws.Auth, error) {
	const defaultProfile = "default"
	profiles := map[string]awsProfile{}
	name := defaultProfile
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if header, ok := strings.CutPrefix(line, "["); ok {
			header, _, _ = strings.Cut(header, "]")
			name = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(header), "profile ")) // as in ~/.aws/config
			continue
		}
		key, value, _ := strings.Cut(line, "=")
		if before, after, hasColon := strings.Cut(line, ":"); hasColon && len(before) < len(key) { // AWS's tools accept both
			key, value = before, after
		}
		auth := profiles[name]
		value = strings.TrimSpace(value)
		switch key = strings.ToLower(strings.TrimSpace(key)); key {
		case "aws_access_key_id":
			auth.AccessKey = value
		case "aws_secret_access_key":
			auth.SecretKey = value
		case "aws_session_token":
			auth.SessionToken = value
		case "credential_process", "role_arn", "source_profile", "credential_source", "web_identity_token_file",
			"sso_session", "sso_account_id", "sso_role_name", "login_session":
			auth.source = cmp.Or(auth.source, key)
		default: // a comment, or another setting
			continue
		}
		profiles[name] = auth
	}
	auth, hasDefault := profiles[defaultProfile]
	if !hasDefault && len(profiles) > 1 {
		return aws.Auth{}, errors.New("it has several profiles, and none of them is [default]: keep only one")
	}
	if !hasDefault {
		for _, only := range profiles {
			auth = only
		}
	}
	if auth.source != "" { // any keys beside it may belong to another identity
		return aws.Auth{}, fmt.Errorf("its profile uses %s, which is not supported: have another process write only the keys into the file, "+
			"for example with `aws configure export-credentials --format env-no-export`", auth.source)
	}
	if auth.AccessKey == "" || auth.SecretKey == "" {
		return aws.Auth{}, errNoAWSKeys
	}
	return auth.Auth, nil
}

// awsReason returns the beginning of MSK's authentication failure message, such as "Access denied" or
// "Signature expired". It drops the rest, which may quote the signed request and its session token.
func awsReason(message string) string {
	message, _, _ = strings.Cut(message, "\n")
	if i := strings.Index(strings.ToLower(message), "x-amz-"); i >= 0 {
		message = message[:i]
	}
	return fmt.Sprintf("%.200q", message)
}
