version: v2
clean: true
inputs:
  - directory: ../../proto
    paths:
      - ../../proto/concordat/gateway/v1/gateway.proto
      - ../../proto/concordat/gateway/v1/dimls.proto
      - ../../proto/concordat/gateway/v1/people.proto
      - ../../proto/concordat/log/v1/log.proto
  - directory: proto
plugins:
  - local: protoc-gen-es
    out: gen
    opt: [target=ts, import_extension=js]
