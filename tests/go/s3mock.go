package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// s3Mock is an S3 server in memory, with the rules that MinIO lacks. It checks no signature.
//
// The bucket "locked" demands a checksum with every object and part, as Amazon does under Object
// Lock. The bucket "plain" refuses the checksum headers. Files in the directory `control` steer it:
// while "hold" exists, listings create "held" and wait; "fail" fails one write; "wipe" empties it.
//
// Reads follow the word in the file "reads": see `read`. A read without a range adds the object's
// name to the file "served".
type s3Mock struct {
	control string
	mutex   sync.Mutex
	objects map[string][]byte
	parts   map[string][][]byte
}

func runS3Mock(port int, control string) {
	mock := &s3Mock{control: control, objects: map[string][]byte{}, parts: map[string][][]byte{}}
	must(http.ListenAndServe(fmt.Sprintf("127.0.0.1:%d", port), mock))
}

func (s *s3Mock) takes(file string) bool { return os.Remove(filepath.Join(s.control, file)) == nil }

func (s *s3Mock) awaitRelease() {
	for {
		if _, err := os.Stat(filepath.Join(s.control, "hold")); err != nil {
			return
		}
		must(os.WriteFile(filepath.Join(s.control, "held"), nil, 0o600))
		time.Sleep(20 * time.Millisecond)
	}
}

// refusal returns the code and the message of the error for a write, or empty strings.
func (s *s3Mock) refusal(r *http.Request, bucket string, body []byte) (string, string) {
	digest := sha256.Sum256(body)
	checksum := r.Header.Get("x-amz-checksum-sha256")
	algorithm := r.Header.Get("x-amz-checksum-algorithm")
	isPut := r.Method == http.MethodPut
	switch {
	case isPut && s.takes("fail"):
		return "RequestTimeout", "The test fails this write"
	case bucket == "plain" && checksum+algorithm != "":
		return "NotImplemented", "Header 'x-amz-checksum-sha256' not implemented"
	case bucket != "locked":
	case isPut && checksum != base64.StdEncoding.EncodeToString(digest[:]):
		return "InvalidRequest", "A checksum is required with Object Lock"
	case r.URL.Query().Has("uploads") && algorithm != "SHA256":
		return "InvalidRequest", "The parts' checksum was not announced"
	case !isPut && bytes.Count(body, []byte("<ChecksumSHA256>")) != bytes.Count(body, []byte("<Part>")):
		return "InvalidRequest", "The request must include the checksum of each part"
	}
	return "", ""
}

func (s *s3Mock) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, query := r.URL.Path, r.URL.Query()
	bucket, _, _ := strings.Cut(name[1:], "/")
	body, _ := io.ReadAll(r.Body)
	if query.Has("list-type") {
		s.awaitRelease()
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.takes("wipe") {
		clear(s.objects)
	}
	if code, message := s.refusal(r, bucket, body); code != "" {
		w.WriteHeader(http.StatusBadRequest)
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
		return
	}
	object := s.objects[name]
	w.Header().Set("ETag", `"1"`)
	w.Header()["X-Amz-Checksum-Sha256"] = r.Header.Values("x-amz-checksum-sha256")
	switch {
	case query.Has("list-type"):
		s.list(w, "/"+bucket+"/", query.Get("prefix"))
	case query.Has("delete"):
		s.delete(w, "/"+bucket+"/", string(body))
	case query.Has("uploads"):
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
	case query.Has("partNumber"):
		s.parts[name] = append(s.parts[name], body)
	case query.Has("uploadId") && r.Method == http.MethodPost:
		s.objects[name] = bytes.Join(s.parts[name], nil)
		fmt.Fprint(w, "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>")
	case r.Method == http.MethodPut:
		s.objects[name] = body
	case object == nil:
		w.WriteHeader(http.StatusNotFound)
	default:
		s.mutex.Unlock() // a client may pause in one download while it starts another
		defer s.mutex.Lock()
		s.read(w, r, name, object)
	}
}

// okForPartial answers with status 200 in place of 206.
type okForPartial struct{ http.ResponseWriter }

func (w okForPartial) WriteHeader(int) { w.ResponseWriter.WriteHeader(http.StatusOK) }

// read serves an object in the mode that the file "reads" names. In the mode "whole", the file "break"
// breaks off one download of an object that has been served before.
func (s *s3Mock) read(w http.ResponseWriter, r *http.Request, name string, object []byte) {
	word, _ := os.ReadFile(filepath.Join(s.control, "reads"))
	mode, except, _ := strings.Cut(strings.TrimSpace(string(word)), " ")
	path := filepath.Join(s.control, "served")
	before, _ := os.ReadFile(path)
	isRepeated := bytes.Contains(before, []byte(name))
	if r.Header.Get("Range") == "" {
		served, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		must(err)
		fmt.Fprintln(served, name)
		must(served.Close())
	}
	switch mode {
	case "status-200": // the right bytes and Content-Range
		w = okForPartial{w}
	case "whole": // as if there were no Range header
		r.Header.Del("Range")
		if isRepeated && s.takes("break") { // the connection ends shortly before the object does
			w.Header().Set("Content-Length", fmt.Sprint(len(object)))
			_, _ = w.Write(object[:len(object)-1000])
			return
		}
	case "altered":
		object = bytes.Clone(object)
		object[len(object)/2] ^= 1
	case "denied": // every object but the one named after this word
		if except == "" || !strings.HasSuffix(name, except) {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprint(w, "<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>")
			return
		}
	}
	http.ServeContent(w, r, "", time.Now(), bytes.NewReader(object))
}

func (s *s3Mock) list(w io.Writer, bucket, prefix string) {
	fmt.Fprint(w, "<ListBucketResult>")
	for _, name := range slices.Sorted(maps.Keys(s.objects)) {
		if strings.HasPrefix(name, bucket+prefix) {
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size>", name[len(bucket):], len(s.objects[name]))
			fmt.Fprint(w, "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
		}
	}
	fmt.Fprint(w, "</ListBucketResult>")
}

func (s *s3Mock) delete(w io.Writer, bucket, request string) {
	fmt.Fprint(w, "<DeleteResult>")
	for _, rest := range strings.Split(request, "<Key>")[1:] {
		key, _, _ := strings.Cut(rest, "<")
		delete(s.objects, bucket+key)
		fmt.Fprintf(w, "<Deleted><Key>%s</Key></Deleted>", key)
	}
	fmt.Fprint(w, "</DeleteResult>")
}
