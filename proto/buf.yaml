# The wire formats as a module of buf. sdk/typescript/test.sh lints it, and `make compatibility` compares it with the last release.
version: v2
lint:
  use: [STANDARD]
  # Names that were given before, and stay.
  except: [SERVICE_SUFFIX]
  ignore_only:
    # AskStore takes the request that nodes pass between stores.
    RPC_REQUEST_STANDARD_NAME:
      - concordat/relay/v1/relay.proto
    RPC_RESPONSE_STANDARD_NAME:
      - concordat/ordering/v1/ordering.proto
      - concordat/raft/v1/raft.proto
      - concordat/relay/v1/relay.proto
breaking:
  use: [FILE]
