"""self_test.py [API ...]: shows that each comparison notices breaking changes, and accepts the additions that RELEASING.md allows.

Each test builds a small API, and a second version with some text replaced.
"""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
import zipfile
from collections.abc import Sequence
from pathlib import Path

HERE = Path(__file__).resolve().parent


class Cases:
    """Keeps the base class from being run as a test."""

    class Comparison(unittest.TestCase):
        source: str
        additions: Sequence[tuple[str, str]]
        # The text, its replacement, and a part of the report.
        breaks: Sequence[tuple[str, str, str]]

        def build(self, source: str, folder: Path) -> None:
            raise NotImplementedError

        def compare(self, replacements: Sequence[tuple[str, str]]) -> subprocess.CompletedProcess[str]:
            changed = self.source
            for text, replacement in replacements:
                self.assertEqual(changed.count(text), 1, text)
                changed = changed.replace(text, replacement)
            with tempfile.TemporaryDirectory() as old, tempfile.TemporaryDirectory() as new:
                self.build(self.source, Path(old))
                self.build(changed, Path(new))
                command = [str(HERE / "compare"), type(self).__name__.lower(), old, new]
                return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)

        def test_additions_pass(self) -> None:
            result = self.compare(self.additions)
            self.assertEqual(result.returncode, 0, result.stdout)

        def test_each_break_is_reported(self) -> None:
            result = self.compare([(text, replacement) for text, replacement, _ in self.breaks])
            self.assertNotEqual(result.returncode, 0, result.stdout)
            for _, _, reported in self.breaks:
                self.assertIn(reported, result.stdout)


class Proto(Cases.Comparison):
    source = """
        syntax = "proto3";
        package concordat.gateway.v1;
        service People { rpc Block(Request) returns (Request); rpc Unblock(Request) returns (Request); }
        message Request { bytes person = 1; uint64 since = 2; }
    """
    additions = (("since = 2;", "since = 2; bool quiet = 3;"), ("People {", "People { rpc Mute(Request) returns (Request);"))
    breaks = (("rpc Unblock(Request) returns (Request);", "", '"Unblock"'), ("uint64 since", "string since", '"since"'))

    def build(self, source: str, folder: Path) -> None:
        shutil.copy(HERE.parents[1] / "proto/buf.yaml", folder)
        (folder / "people.proto").write_text(source)


class Typescript(Cases.Comparison):
    source = """
        export type Delivery = "sending" | "sent"
        export type Kind = "mls" | "demls"
        export interface Page { before?: string }
        export interface Store { get(key: string): Promise<Uint8Array | undefined> }
        export interface TimelineItem { readonly text: string; readonly delivery: Delivery; readonly time: number }
        export interface Events { joined: { readonly by: string } }
        export declare class Client {
            #private
            timeline(page?: Page): Promise<TimelineItem[]>
            forward(item: TimelineItem): void
            invite(people: string | string[]): void
            create(kind: Kind): void
            leave(): void
            sync(): void
            block(...people: string[]): void
            mute(people: string[]): void
            refresh(): void
            upload(onProgress: (done: number) => void): void
            on<N extends keyof Events>(name: N, listener: (event: Events[N]) => void): void
        }
        export declare class MemoryStore { size(): number }
        export declare class FileStore { constructor(path: string) }
        export declare function connect(store: Store): Promise<Client>
        export declare const LIMIT: number
    """
    additions = (
        ("readonly time: number", "readonly time: number; readonly failure: string"),
        ("before?: string", "before?: string; after?: string"),
        ("leave(): void", "leave(reason?: string): void; search(text: string): void"),
        ('"mls" | "demls"', '"mls" | "demls" | "dimls"'),
        ("Events {", "Events { left: { readonly by: string };"),
        ("done: number", "done: number, total: number"),
        ("key: string", "key: string, fresh?: boolean"),
        ("size(): number", "size(): number; protected grow(): void"),
    )
    breaks = (
        ("before?: string", "before?: string; limit: number", "Page.limit is new"),
        ("interface Store {", "interface Store { close(): void;", "Store.close is new"),
        ('"sending" | "sent"', '"sending" | "sent" | "failed"', 'TimelineItem.delivery can now be "failed"'),
        ("readonly text: string", "readonly text?: string", "TimelineItem.text can now be undefined"),
        ("time: number", "time: bigint", "TimelineItem.time was number"),
        ("string | string[]", "string[]", "Client.invite(people) can no longer be string"),
        ("leave(): void", "leave(reason: string): void", "Client.leave requires more arguments"),
        ("sync(): void", "", "Client.sync is gone"),
        ("readonly by: string", "readonly author: string", "Events.joined.by is gone"),
        ("export declare const LIMIT: number", "", "LIMIT is gone"),
        ("block(...people: string[])", "block(people?: string[])", "Client.block(people) is no longer a rest parameter"),
        ("mute(people", "mute(...people", "Client.mute(people) is now a rest parameter"),
        ("refresh()", "protected refresh()", "Client.refresh is now protected"),
        ("constructor(path", "protected constructor(path", "FileStore is now protected"),
        ("class MemoryStore", "abstract class MemoryStore", "MemoryStore is now abstract"),
        ("key: string", "key: string, fresh: boolean", "Store.get requires more arguments"),
    )

    def build(self, source: str, folder: Path) -> None:
        (folder / "package.json").write_text(json.dumps({"type": "module", "exports": {".": {"types": "./index.d.ts"}}}))
        (folder / "index.d.ts").write_text(source)


class Rust(Cases.Comparison):
    # The generated code follows the dashes.
    source = """
        pub struct Page { pub before: Option<String> }
        pub struct Post { pub text: String }
        pub struct TimelineItem { pub id: String }
        pub enum Delivery { Sending, Sent }
        pub trait Transport { fn submit(&self); }
        pub struct Client(());
        impl Client { pub fn leave(&self) {} pub fn limit(&self) -> u32 { 0 } }
        pub struct Error;
        pub mod app { mod error { pub struct Error; } pub use self::error::Error; }
        pub fn post() -> app::Error { app::Error }
        impl<T: Into<String>> From<T> for Post { fn from(text: T) -> Self { todo!() } }
        struct Row;
        impl From<Row> for Page { fn from(_: Row) -> Self { todo!() } }
        include!("../../../../out/log.rs");
        ---
        #[derive(Clone, Copy)] pub struct Entry { pub seq: u64, pub epoch: u64 }
        pub enum Outcome { Accepted }
        pub trait Gateway { fn read(&self); }
    """
    additions = (
        ("pub id: String", "pub id: String, pub failure: Option<String>"),
        ("pub fn leave", "pub fn search(&self) {} #[deprecated] pub fn leave"),
        ("Clone, Copy)] pub struct Entry {", "Clone)] pub struct Entry { pub author: String,"),
        ("Accepted", "Accepted, Late"),
        ("fn read(&self);", "fn read(&self); type ListenStream; fn listen(&self) -> Self::ListenStream;"),
        ("mod error { pub struct Error; } pub use self::error::Error;", "mod moved { pub struct Error; } pub use self::moved::Error;"),
        ("struct Row;", "struct Row; pub use app::Error as AppError;"),
        ("<T: Into<String>> From<T> for Post { fn from(text: T)", "<S: Into<String>> From<S> for Post { fn from(text: S)"),
        ("impl From<Row> for Page { fn from(_: Row) -> Self { todo!() } }", ""),
    )
    breaks = (
        ("pub before: Option<String>", "pub before: Option<String>, pub after: Option<String>", "field Page.after"),
        ("pub text: String", "pub text: String, pub quiet: bool", "field Post.quiet"),
        ("Sending, Sent", "Sending, Sent, Failed", "Delivery:Failed"),
        ("fn submit(&self);", "fn submit(&self); fn close(&self);", "Transport::close"),
        ("pub fn leave(&self) {}", "", "Client::leave"),
        ("-> u32", "-> u64", "Client::limit has another type"),
        (", pub epoch: u64", "", "field epoch of struct Entry"),
        ("-> app::Error { app::Error }", "-> Error { Error }", "sample::post has another type"),
        ("impl<T: Into<String>> From<T> for Post { fn from(text: T)", "impl Post { pub fn new(text: &str)", "From with sample::Post is gone"),
    )

    def build(self, source: str, folder: Path) -> None:
        files = [folder / "sdk/rust/src/app/lib.rs", folder / "out/log.rs"]
        for file, text in zip(files, source.split("---"), strict=True):
            file.parent.mkdir(parents=True)
            file.write_text(text)
        flags = "--edition 2024 --crate-name sample -Z unstable-options --output-format json --document-private-items --cap-lints allow"
        subprocess.run(["rustdoc", *flags.split(), "-o", folder, files[0]], env={**os.environ, "RUSTC_BOOTSTRAP": "1"}, check=True)


class Python(Cases.Comparison):
    source = """if True:
        import enum
        __all__ = ["Attachment", "Client", "Delivery", "TimelineItem"]
        class Delivery(enum.Enum): SENDING = 0; SENT = 1
        class Attachment:
            def __init__(self, *, url: str): ...
        class TimelineItem:
            def __init__(self, *, id: str): ...
        class Client:
            async def post(self, text: str) -> str: ...
            async def timeline(self, limit: int = 50) -> list[TimelineItem]: ...
            async def item(self, wanted: str) -> TimelineItem: ...
            async def leave(self) -> None: ...
        setattr(Client, "events", lambda self: None)
    """
    additions = (("id: str", "id: str, failure: str | None"), ("async def leave(self)", "def search(self): ...\n            async def leave(self)"))
    breaks = (
        ("url: str", "url: str, size: int = 0", "Attachment.__init__ has the new field"),
        ("SENT = 1", "SENT = 1; FAILED = 2", "Delivery.FAILED is a new variant"),
        ("text: str", "body: str", "Client.post has changed its parameter"),
        ("= 50", "= 20", "Client.timeline has changed its parameter"),
        ("-> TimelineItem:", "-> TimelineItem | None:", "Client.item was a coroutine"),
        ("leave(self)", "leave(self, reason: str)", "Client.leave has the new required parameter"),
        ('"events"', '"stream"', "Client.events is gone"),
    )

    def build(self, source: str, folder: Path) -> None:
        with zipfile.ZipFile(folder / "concordat.whl", "w") as wheel:
            wheel.writestr("concordat/__init__.py", source)


class Kotlin(Cases.Comparison):
    # In Java, as Kotlin compiles it. Each line is a file.
    source = """
        public final class Attachment { public Attachment(String url) {} }
        public final class TimelineItem { public TimelineItem(String id) {} public void copy(String text) {} public long getTime() { return 0; } }
        public interface ClientInterface { void leave(); }
        public interface Progress { void update(long done); }
        public class Group { public void post(String text) {} }
        public final class UniffiLib { public static void checksum() {} }
    """
    additions = (
        ("TimelineItem(String id)", "TimelineItem(String id, String failure)"),
        ("copy(String text)", "copy(String text, String failure)"),
        ("void leave();", "void leave(); void search();"),
        ("checksum()", "other()"),
    )
    breaks = (
        ("String url", "String url, long size", "Attachment.constructor: CONSTRUCTOR_REMOVED"),
        ("long getTime", "int getTime", "TimelineItem.getTime: METHOD_RETURN_TYPE_CHANGED"),
        ("void leave();", "", "ClientInterface.leave: METHOD_REMOVED"),
        ("void update(long done);", "void update(long done); void finish();", "Progress.finish: METHOD_ADDED_TO_INTERFACE"),
        ("post(String text)", "post(String text, boolean quiet)", "Group.post: METHOD_REMOVED"),
    )

    def build(self, source: str, folder: Path) -> None:
        for line in source.strip().splitlines():
            (folder / f"{line.partition(' {')[0].split()[-1]}.java").write_text(f"package concordat; {line}")
        subprocess.run(["javac", "-d", folder, *folder.glob("*.java")], check=True)
        subprocess.run(["jar", "cf", "client.jar", "concordat"], cwd=folder, check=True)


class Swift(Cases.Comparison):
    source = """
        /** A comment with a { and a `public func`. */
        public struct Attachment: Equatable, Hashable {
            public var url: String
            public init(url: String) { self.url = "}" }
        }
        #if compiler(>=6)
        extension Attachment: Sendable {}
        #endif
        public struct TimelineItem {
            public var id: String
            public var time: UInt64
            public init(id: String,
                        time: UInt64) {}
        }
        public enum Delivery {
            case sending, sent
            case failed(reason: String
            )
        }
        public protocol ClientProtocol: AnyObject {
            func sync() async throws
        }
        public protocol TokenSource {
            func token() throws -> String
        }
        open class Client: ClientProtocol {
            required public init(unsafeFromHandle handle: UInt64) {}
            @discardableResult open func post(text: String)async throws  -> String { try await { "" }() }
            open func timeline(limit: UInt32 = UInt32(50), tags: [String: Int] = [:]) -> [TimelineItem] { [] }
            open func item(_ wanted: String) -> TimelineItem { fatalError() }
            open func leave() {}
            open func stop() {}
            func helper() {}
        }
        public extension Client { func events() -> AsyncStream<Delivery> { fatalError() } }
        final class Adapter { public func update() {} }
        extension Adapter: Sendable {}
        public typealias Handler = @Sendable (_ done: UInt64) -> Void
        public func connect(state: String) async throws -> Client { fatalError() }
        public func FfiConverterTypeClient_lift(_ handle: UInt64) {}
    """
    additions = (
        ("time: UInt64) {}", "time: UInt64, failure: String?) {}\n public var failure: String?"),
        ("func sync() async throws", "func sync() async throws\n func search()"),
        ("func helper() {}", "open func search() {}"),
        ("func token() throws -> String\n        }", "func token() throws -> String\n func reset() }\n extension TokenSource { public func reset() {} }"),
        ("_ wanted", "_ id"),
        ("public func update() {}", ""),
        ("extension Adapter: Sendable {}", "public enum Kind { case mls }"),
        ("unsafeFromHandle handle: UInt64", "unsafeFromHandle handle: Int"),
        ("_lift(_ handle: UInt64)", "_lift()"),
    )
    breaks = (
        ("init(url: String)", "init(url: String, size: UInt64 = 0)", "Attachment.init(url: String) is gone"),
        ("public var url", "public private(set) var url", "Attachment.url (setter) is gone"),
        ("extension Attachment: Sendable {}", "", "Attachment (as Sendable) is gone"),
        ("public var time: UInt64", "public var time: Int64", "TimelineItem.time : UInt64 is gone"),
        ("init(id: String,", "init(failure: String?, id: String,", "TimelineItem.init(id: String, time: UInt64) is gone"),
        ("case sending, sent", "case sending, sent, read", "Delivery.read is a new case"),
        ("failed(reason: String", "failed(why: String", "Delivery.failed(reason: String) is gone"),
        ("func token() throws -> String", "func token() throws -> String\n func reset()", "TokenSource.reset() is a new requirement"),
        ("post(text:", "post(body:", "Client.post(text: String) async throws -> String is gone"),
        ("UInt32(50)", "UInt32(20)", "has changed the default of limit: UInt32"),
        ("-> TimelineItem {", "-> TimelineItem? {", "Client.item(_: String) -> TimelineItem is gone"),
        ("func leave() {}", "func leave() throws {}", "Client.leave() is gone"),
        ("open func stop", "func stop", "Client.stop() is gone"),
        ("open class Client", "public final class Client", "Client (open) is gone"),
        ("public extension Client", "extension Client", "Client.events() -> AsyncStream<Delivery> is gone"),
        ("(_ done: UInt64)", "(_ done: UInt64, _ total: UInt64)", "Handler = @Sendable (_ done: UInt64) -> Void is gone"),
        ("connect(state: String)", "connect(state: String, key: Data? = nil)", "connect(state: String) async throws -> Client is gone"),
    )

    def build(self, source: str, folder: Path) -> None:
        sources = folder / "concordat-swift/Sources/Concordat"
        sources.mkdir(parents=True)
        (sources / "Concordat.swift").write_text(source)


if __name__ == "__main__":
    unittest.main()
