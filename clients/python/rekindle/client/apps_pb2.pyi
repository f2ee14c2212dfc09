# mypy: ignore-errors
# ruff: noqa
# fmt: off
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class VersionState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VERSION_STATE_UNSPECIFIED: _ClassVar[VersionState]
    VERSION_STATE_CURRENT: _ClassVar[VersionState]
    VERSION_STATE_CANARY: _ClassVar[VersionState]
    VERSION_STATE_INACTIVE: _ClassVar[VersionState]
    VERSION_STATE_WITHDRAWN: _ClassVar[VersionState]

class ScheduleAction(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCHEDULE_ACTION_UNSPECIFIED: _ClassVar[ScheduleAction]
    SCHEDULE_ACTION_PAUSE: _ClassVar[ScheduleAction]
    SCHEDULE_ACTION_RESUME: _ClassVar[ScheduleAction]
    SCHEDULE_ACTION_TRIGGER: _ClassVar[ScheduleAction]
    SCHEDULE_ACTION_BACKFILL: _ClassVar[ScheduleAction]
    SCHEDULE_ACTION_DELETE: _ClassVar[ScheduleAction]
    SCHEDULE_ACTION_RESUME_RESTORED: _ClassVar[ScheduleAction]

class AppStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    APP_STATUS_UNSPECIFIED: _ClassVar[AppStatus]
    APP_STATUS_DELAYED: _ClassVar[AppStatus]
    APP_STATUS_QUEUED: _ClassVar[AppStatus]
    APP_STATUS_RUNNING: _ClassVar[AppStatus]
    APP_STATUS_WAITING: _ClassVar[AppStatus]
    APP_STATUS_PAUSED: _ClassVar[AppStatus]
    APP_STATUS_COMPLETED: _ClassVar[AppStatus]
    APP_STATUS_FAILED: _ClassVar[AppStatus]
    APP_STATUS_CANCELLED: _ClassVar[AppStatus]
    APP_STATUS_TIMED_OUT: _ClassVar[AppStatus]
    APP_STATUS_TERMINATED: _ClassVar[AppStatus]

class AppTimelineKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    APP_TIMELINE_KIND_UNSPECIFIED: _ClassVar[AppTimelineKind]
    APP_TIMELINE_KIND_STEP: _ClassVar[AppTimelineKind]
    APP_TIMELINE_KIND_MESSAGE: _ClassVar[AppTimelineKind]
    APP_TIMELINE_KIND_SIGNAL: _ClassVar[AppTimelineKind]
    APP_TIMELINE_KIND_TIMER: _ClassVar[AppTimelineKind]
    APP_TIMELINE_KIND_CHILD: _ClassVar[AppTimelineKind]
    APP_TIMELINE_KIND_BRANCH: _ClassVar[AppTimelineKind]
    APP_TIMELINE_KIND_RECOVERY: _ClassVar[AppTimelineKind]

class AppOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    APP_OUTCOME_UNSPECIFIED: _ClassVar[AppOutcome]
    APP_OUTCOME_RUNNING: _ClassVar[AppOutcome]
    APP_OUTCOME_SUCCEEDED: _ClassVar[AppOutcome]
    APP_OUTCOME_FAILED: _ClassVar[AppOutcome]
    APP_OUTCOME_RETRYING: _ClassVar[AppOutcome]
    APP_OUTCOME_INTERRUPTED: _ClassVar[AppOutcome]
    APP_OUTCOME_UNKNOWN: _ClassVar[AppOutcome]
    APP_OUTCOME_WAITING: _ClassVar[AppOutcome]
    APP_OUTCOME_FIRED: _ClassVar[AppOutcome]
    APP_OUTCOME_CANCELLED: _ClassVar[AppOutcome]
    APP_OUTCOME_STARTED: _ClassVar[AppOutcome]
    APP_OUTCOME_PAUSED: _ClassVar[AppOutcome]

class AppAction(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    APP_ACTION_UNSPECIFIED: _ClassVar[AppAction]
    APP_ACTION_CANCEL: _ClassVar[AppAction]
    APP_ACTION_TERMINATE: _ClassVar[AppAction]
    APP_ACTION_PAUSE: _ClassVar[AppAction]
    APP_ACTION_RESUME: _ClassVar[AppAction]
    APP_ACTION_UPGRADE: _ClassVar[AppAction]
    APP_ACTION_DELETE: _ClassVar[AppAction]
    APP_ACTION_RESIZE: _ClassVar[AppAction]
    APP_ACTION_RESUME_REPAIR: _ClassVar[AppAction]
VERSION_STATE_UNSPECIFIED: VersionState
VERSION_STATE_CURRENT: VersionState
VERSION_STATE_CANARY: VersionState
VERSION_STATE_INACTIVE: VersionState
VERSION_STATE_WITHDRAWN: VersionState
SCHEDULE_ACTION_UNSPECIFIED: ScheduleAction
SCHEDULE_ACTION_PAUSE: ScheduleAction
SCHEDULE_ACTION_RESUME: ScheduleAction
SCHEDULE_ACTION_TRIGGER: ScheduleAction
SCHEDULE_ACTION_BACKFILL: ScheduleAction
SCHEDULE_ACTION_DELETE: ScheduleAction
SCHEDULE_ACTION_RESUME_RESTORED: ScheduleAction
APP_STATUS_UNSPECIFIED: AppStatus
APP_STATUS_DELAYED: AppStatus
APP_STATUS_QUEUED: AppStatus
APP_STATUS_RUNNING: AppStatus
APP_STATUS_WAITING: AppStatus
APP_STATUS_PAUSED: AppStatus
APP_STATUS_COMPLETED: AppStatus
APP_STATUS_FAILED: AppStatus
APP_STATUS_CANCELLED: AppStatus
APP_STATUS_TIMED_OUT: AppStatus
APP_STATUS_TERMINATED: AppStatus
APP_TIMELINE_KIND_UNSPECIFIED: AppTimelineKind
APP_TIMELINE_KIND_STEP: AppTimelineKind
APP_TIMELINE_KIND_MESSAGE: AppTimelineKind
APP_TIMELINE_KIND_SIGNAL: AppTimelineKind
APP_TIMELINE_KIND_TIMER: AppTimelineKind
APP_TIMELINE_KIND_CHILD: AppTimelineKind
APP_TIMELINE_KIND_BRANCH: AppTimelineKind
APP_TIMELINE_KIND_RECOVERY: AppTimelineKind
APP_OUTCOME_UNSPECIFIED: AppOutcome
APP_OUTCOME_RUNNING: AppOutcome
APP_OUTCOME_SUCCEEDED: AppOutcome
APP_OUTCOME_FAILED: AppOutcome
APP_OUTCOME_RETRYING: AppOutcome
APP_OUTCOME_INTERRUPTED: AppOutcome
APP_OUTCOME_UNKNOWN: AppOutcome
APP_OUTCOME_WAITING: AppOutcome
APP_OUTCOME_FIRED: AppOutcome
APP_OUTCOME_CANCELLED: AppOutcome
APP_OUTCOME_STARTED: AppOutcome
APP_OUTCOME_PAUSED: AppOutcome
APP_ACTION_UNSPECIFIED: AppAction
APP_ACTION_CANCEL: AppAction
APP_ACTION_TERMINATE: AppAction
APP_ACTION_PAUSE: AppAction
APP_ACTION_RESUME: AppAction
APP_ACTION_UPGRADE: AppAction
APP_ACTION_DELETE: AppAction
APP_ACTION_RESIZE: AppAction
APP_ACTION_RESUME_REPAIR: AppAction

class Payload(_message.Message):
    __slots__ = ("content_type", "data")
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    content_type: str
    data: bytes
    def __init__(self, content_type: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...

class DeployRequest(_message.Message):
    __slots__ = ("manifest", "sources", "bundle", "directory", "include", "schemas", "version")
    class SourcesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_FIELD_NUMBER: _ClassVar[int]
    SCHEMAS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    manifest: str
    sources: _containers.ScalarMap[str, str]
    bundle: bytes
    directory: str
    include: _containers.RepeatedScalarFieldContainer[str]
    schemas: str
    version: str
    def __init__(self, manifest: _Optional[str] = ..., sources: _Optional[_Mapping[str, str]] = ..., bundle: _Optional[bytes] = ..., directory: _Optional[str] = ..., include: _Optional[_Iterable[str]] = ..., schemas: _Optional[str] = ..., version: _Optional[str] = ...) -> None: ...

class DeployReply(_message.Message):
    __slots__ = ("app", "revision", "created", "warnings", "version")
    APP_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    app: str
    revision: int
    created: bool
    warnings: _containers.RepeatedScalarFieldContainer[str]
    version: str
    def __init__(self, app: _Optional[str] = ..., revision: _Optional[int] = ..., created: _Optional[bool] = ..., warnings: _Optional[_Iterable[str]] = ..., version: _Optional[str] = ...) -> None: ...

class ReleaseRequest(_message.Message):
    __slots__ = ("app", "version", "share", "role")
    APP_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    app: str
    version: str
    share: int
    role: str
    def __init__(self, app: _Optional[str] = ..., version: _Optional[str] = ..., share: _Optional[int] = ..., role: _Optional[str] = ...) -> None: ...

class ReleaseReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RegisterWorkerRequest(_message.Message):
    __slots__ = ("revision", "version", "roles", "run", "code")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    revision: DeployRequest
    version: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    run: int
    code: int
    def __init__(self, revision: _Optional[_Union[DeployRequest, _Mapping]] = ..., version: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., run: _Optional[int] = ..., code: _Optional[int] = ...) -> None: ...

class RegisterWorkerReply(_message.Message):
    __slots__ = ("app", "revision", "created", "registration", "warnings", "is_run")
    APP_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    REGISTRATION_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    IS_RUN_FIELD_NUMBER: _ClassVar[int]
    app: str
    revision: int
    created: bool
    registration: str
    warnings: _containers.RepeatedScalarFieldContainer[str]
    is_run: bool
    def __init__(self, app: _Optional[str] = ..., revision: _Optional[int] = ..., created: _Optional[bool] = ..., registration: _Optional[str] = ..., warnings: _Optional[_Iterable[str]] = ..., is_run: _Optional[bool] = ...) -> None: ...

class AttendRunRequest(_message.Message):
    __slots__ = ("id", "registration", "leaving")
    ID_FIELD_NUMBER: _ClassVar[int]
    REGISTRATION_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    id: str
    registration: str
    leaving: bool
    def __init__(self, id: _Optional[str] = ..., registration: _Optional[str] = ..., leaving: _Optional[bool] = ...) -> None: ...

class AttendRunReply(_message.Message):
    __slots__ = ("waiting", "warning")
    WAITING_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    waiting: str
    warning: str
    def __init__(self, waiting: _Optional[str] = ..., warning: _Optional[str] = ...) -> None: ...

class LocateAgentsRequest(_message.Message):
    __slots__ = ("app",)
    APP_FIELD_NUMBER: _ClassVar[int]
    app: str
    def __init__(self, app: _Optional[str] = ...) -> None: ...

class LocateAgentsReply(_message.Message):
    __slots__ = ("agents", "warning")
    AGENTS_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    agents: _containers.RepeatedCompositeFieldContainer[WorkerAgent]
    warning: str
    def __init__(self, agents: _Optional[_Iterable[_Union[WorkerAgent, _Mapping]]] = ..., warning: _Optional[str] = ...) -> None: ...

class WorkerAgent(_message.Message):
    __slots__ = ("name", "address")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    name: str
    address: str
    def __init__(self, name: _Optional[str] = ..., address: _Optional[str] = ...) -> None: ...

class CandidateRequest(_message.Message):
    __slots__ = ("revision", "roles", "nonce")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    revision: DeployRequest
    roles: _containers.RepeatedScalarFieldContainer[str]
    nonce: int
    def __init__(self, revision: _Optional[_Union[DeployRequest, _Mapping]] = ..., roles: _Optional[_Iterable[str]] = ..., nonce: _Optional[int] = ...) -> None: ...

class RegisterCandidateReply(_message.Message):
    __slots__ = ("app", "registration", "agents")
    APP_FIELD_NUMBER: _ClassVar[int]
    REGISTRATION_FIELD_NUMBER: _ClassVar[int]
    AGENTS_FIELD_NUMBER: _ClassVar[int]
    app: str
    registration: str
    agents: _containers.RepeatedCompositeFieldContainer[WorkerAgent]
    def __init__(self, app: _Optional[str] = ..., registration: _Optional[str] = ..., agents: _Optional[_Iterable[_Union[WorkerAgent, _Mapping]]] = ...) -> None: ...

class ServiceRelease(_message.Message):
    __slots__ = ("roles", "released", "versions")
    ROLES_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    roles: _containers.RepeatedScalarFieldContainer[str]
    released: bool
    versions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, roles: _Optional[_Iterable[str]] = ..., released: _Optional[bool] = ..., versions: _Optional[_Iterable[str]] = ...) -> None: ...

class DeployCheckRequest(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: DeployRequest
    def __init__(self, revision: _Optional[_Union[DeployRequest, _Mapping]] = ...) -> None: ...

class DeployCheckReply(_message.Message):
    __slots__ = ("app", "compatible", "incompatible", "unchecked", "incompatible_sessions", "unchecked_sessions", "affected_roles", "unaffected_roles", "changed", "unverified", "changed_sessions", "unverified_sessions", "same_sessions", "patches_off", "loops", "suggested_patches", "services")
    APP_FIELD_NUMBER: _ClassVar[int]
    COMPATIBLE_FIELD_NUMBER: _ClassVar[int]
    INCOMPATIBLE_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_FIELD_NUMBER: _ClassVar[int]
    INCOMPATIBLE_SESSIONS_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_SESSIONS_FIELD_NUMBER: _ClassVar[int]
    AFFECTED_ROLES_FIELD_NUMBER: _ClassVar[int]
    UNAFFECTED_ROLES_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    UNVERIFIED_FIELD_NUMBER: _ClassVar[int]
    CHANGED_SESSIONS_FIELD_NUMBER: _ClassVar[int]
    UNVERIFIED_SESSIONS_FIELD_NUMBER: _ClassVar[int]
    SAME_SESSIONS_FIELD_NUMBER: _ClassVar[int]
    PATCHES_OFF_FIELD_NUMBER: _ClassVar[int]
    LOOPS_FIELD_NUMBER: _ClassVar[int]
    SUGGESTED_PATCHES_FIELD_NUMBER: _ClassVar[int]
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    app: str
    compatible: int
    incompatible: int
    unchecked: int
    incompatible_sessions: _containers.RepeatedCompositeFieldContainer[CheckedSession]
    unchecked_sessions: _containers.RepeatedCompositeFieldContainer[CheckedSession]
    affected_roles: _containers.RepeatedScalarFieldContainer[str]
    unaffected_roles: _containers.RepeatedScalarFieldContainer[str]
    changed: int
    unverified: int
    changed_sessions: _containers.RepeatedCompositeFieldContainer[CheckedSession]
    unverified_sessions: _containers.RepeatedCompositeFieldContainer[CheckedSession]
    same_sessions: _containers.RepeatedCompositeFieldContainer[CheckedSession]
    patches_off: _containers.RepeatedCompositeFieldContainer[SessionGroup]
    loops: _containers.RepeatedCompositeFieldContainer[SessionGroup]
    suggested_patches: _containers.RepeatedScalarFieldContainer[str]
    services: _containers.RepeatedCompositeFieldContainer[ServiceRelease]
    def __init__(self, app: _Optional[str] = ..., compatible: _Optional[int] = ..., incompatible: _Optional[int] = ..., unchecked: _Optional[int] = ..., incompatible_sessions: _Optional[_Iterable[_Union[CheckedSession, _Mapping]]] = ..., unchecked_sessions: _Optional[_Iterable[_Union[CheckedSession, _Mapping]]] = ..., affected_roles: _Optional[_Iterable[str]] = ..., unaffected_roles: _Optional[_Iterable[str]] = ..., changed: _Optional[int] = ..., unverified: _Optional[int] = ..., changed_sessions: _Optional[_Iterable[_Union[CheckedSession, _Mapping]]] = ..., unverified_sessions: _Optional[_Iterable[_Union[CheckedSession, _Mapping]]] = ..., same_sessions: _Optional[_Iterable[_Union[CheckedSession, _Mapping]]] = ..., patches_off: _Optional[_Iterable[_Union[SessionGroup, _Mapping]]] = ..., loops: _Optional[_Iterable[_Union[SessionGroup, _Mapping]]] = ..., suggested_patches: _Optional[_Iterable[str]] = ..., services: _Optional[_Iterable[_Union[ServiceRelease, _Mapping]]] = ...) -> None: ...

class SessionGroup(_message.Message):
    __slots__ = ("name", "count", "sessions")
    NAME_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    count: int
    sessions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., count: _Optional[int] = ..., sessions: _Optional[_Iterable[str]] = ...) -> None: ...

class CheckedSession(_message.Message):
    __slots__ = ("id", "reason", "needs_patch")
    ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    NEEDS_PATCH_FIELD_NUMBER: _ClassVar[int]
    id: str
    reason: str
    needs_patch: bool
    def __init__(self, id: _Optional[str] = ..., reason: _Optional[str] = ..., needs_patch: _Optional[bool] = ...) -> None: ...

class ListAppsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListAppsReply(_message.Message):
    __slots__ = ("apps",)
    APPS_FIELD_NUMBER: _ClassVar[int]
    apps: _containers.RepeatedCompositeFieldContainer[AppInfo]
    def __init__(self, apps: _Optional[_Iterable[_Union[AppInfo, _Mapping]]] = ...) -> None: ...

class AppInfo(_message.Message):
    __slots__ = ("name", "revisions", "active", "queued", "schedules", "client_schedules", "deleted", "max_concurrent", "queued_since_ms", "sessions", "workflows", "limits", "workers", "releases", "versions")
    class SessionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    CLIENT_SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    MAX_CONCURRENT_FIELD_NUMBER: _ClassVar[int]
    QUEUED_SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    WORKFLOWS_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    RELEASES_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    revisions: _containers.RepeatedCompositeFieldContainer[AppRevision]
    active: int
    queued: int
    schedules: _containers.RepeatedCompositeFieldContainer[AppSchedule]
    client_schedules: int
    deleted: bool
    max_concurrent: int
    queued_since_ms: int
    sessions: _containers.ScalarMap[str, int]
    workflows: _containers.RepeatedCompositeFieldContainer[AppWorkflow]
    limits: _containers.RepeatedCompositeFieldContainer[AppLimit]
    workers: _containers.RepeatedCompositeFieldContainer[AppWorker]
    releases: _containers.RepeatedCompositeFieldContainer[ServiceRelease]
    versions: _containers.RepeatedCompositeFieldContainer[AppVersion]
    def __init__(self, name: _Optional[str] = ..., revisions: _Optional[_Iterable[_Union[AppRevision, _Mapping]]] = ..., active: _Optional[int] = ..., queued: _Optional[int] = ..., schedules: _Optional[_Iterable[_Union[AppSchedule, _Mapping]]] = ..., client_schedules: _Optional[int] = ..., deleted: _Optional[bool] = ..., max_concurrent: _Optional[int] = ..., queued_since_ms: _Optional[int] = ..., sessions: _Optional[_Mapping[str, int]] = ..., workflows: _Optional[_Iterable[_Union[AppWorkflow, _Mapping]]] = ..., limits: _Optional[_Iterable[_Union[AppLimit, _Mapping]]] = ..., workers: _Optional[_Iterable[_Union[AppWorker, _Mapping]]] = ..., releases: _Optional[_Iterable[_Union[ServiceRelease, _Mapping]]] = ..., versions: _Optional[_Iterable[_Union[AppVersion, _Mapping]]] = ...) -> None: ...

class AppVersion(_message.Message):
    __slots__ = ("name", "roles", "state", "share", "label")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    name: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    state: VersionState
    share: int
    label: str
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., state: _Optional[_Union[VersionState, str]] = ..., share: _Optional[int] = ..., label: _Optional[str] = ...) -> None: ...

class AppWorker(_message.Message):
    __slots__ = ("name", "version", "roles", "agents", "revisions", "token", "leaving")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    AGENTS_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    agents: _containers.RepeatedScalarFieldContainer[str]
    revisions: _containers.RepeatedScalarFieldContainer[int]
    token: str
    leaving: bool
    def __init__(self, name: _Optional[str] = ..., version: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., agents: _Optional[_Iterable[str]] = ..., revisions: _Optional[_Iterable[int]] = ..., token: _Optional[str] = ..., leaving: _Optional[bool] = ...) -> None: ...

class AppWorkflow(_message.Message):
    __slots__ = ("name", "sessions", "max_concurrent", "max_concurrent_per_key")
    class SessionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    MAX_CONCURRENT_FIELD_NUMBER: _ClassVar[int]
    MAX_CONCURRENT_PER_KEY_FIELD_NUMBER: _ClassVar[int]
    name: str
    sessions: _containers.ScalarMap[str, int]
    max_concurrent: int
    max_concurrent_per_key: int
    def __init__(self, name: _Optional[str] = ..., sessions: _Optional[_Mapping[str, int]] = ..., max_concurrent: _Optional[int] = ..., max_concurrent_per_key: _Optional[int] = ...) -> None: ...

class AppLimit(_message.Message):
    __slots__ = ("name", "concurrent", "rate", "period_ms", "held", "waiting", "overrides", "override_count")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONCURRENT_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    OVERRIDES_FIELD_NUMBER: _ClassVar[int]
    OVERRIDE_COUNT_FIELD_NUMBER: _ClassVar[int]
    name: str
    concurrent: int
    rate: int
    period_ms: int
    held: int
    waiting: int
    overrides: _containers.RepeatedCompositeFieldContainer[LimitOverride]
    override_count: int
    def __init__(self, name: _Optional[str] = ..., concurrent: _Optional[int] = ..., rate: _Optional[int] = ..., period_ms: _Optional[int] = ..., held: _Optional[int] = ..., waiting: _Optional[int] = ..., overrides: _Optional[_Iterable[_Union[LimitOverride, _Mapping]]] = ..., override_count: _Optional[int] = ...) -> None: ...

class LimitOverride(_message.Message):
    __slots__ = ("name", "key", "concurrent", "rate", "period_ms", "burst")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    CONCURRENT_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    BURST_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: str
    concurrent: int
    rate: int
    period_ms: int
    burst: int
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., concurrent: _Optional[int] = ..., rate: _Optional[int] = ..., period_ms: _Optional[int] = ..., burst: _Optional[int] = ...) -> None: ...

class SetLimitRequest(_message.Message):
    __slots__ = ("app", "name", "key", "rate", "concurrent", "burst")
    APP_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    CONCURRENT_FIELD_NUMBER: _ClassVar[int]
    BURST_FIELD_NUMBER: _ClassVar[int]
    app: str
    name: str
    key: str
    rate: str
    concurrent: int
    burst: int
    def __init__(self, app: _Optional[str] = ..., name: _Optional[str] = ..., key: _Optional[str] = ..., rate: _Optional[str] = ..., concurrent: _Optional[int] = ..., burst: _Optional[int] = ...) -> None: ...

class SetLimitReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListLimitOverridesRequest(_message.Message):
    __slots__ = ("app", "page_token")
    APP_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    app: str
    page_token: str
    def __init__(self, app: _Optional[str] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListLimitOverridesReply(_message.Message):
    __slots__ = ("overrides", "next_page_token")
    OVERRIDES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    overrides: _containers.RepeatedCompositeFieldContainer[LimitOverride]
    next_page_token: str
    def __init__(self, overrides: _Optional[_Iterable[_Union[LimitOverride, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class AppRevision(_message.Message):
    __slots__ = ("number", "deployed_ms", "sessions", "protocol", "roles", "workflows", "version", "absent_roles", "stranded")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    DEPLOYED_MS_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    WORKFLOWS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ABSENT_ROLES_FIELD_NUMBER: _ClassVar[int]
    STRANDED_FIELD_NUMBER: _ClassVar[int]
    number: int
    deployed_ms: int
    sessions: int
    protocol: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    workflows: _containers.RepeatedScalarFieldContainer[str]
    version: str
    absent_roles: _containers.RepeatedScalarFieldContainer[str]
    stranded: int
    def __init__(self, number: _Optional[int] = ..., deployed_ms: _Optional[int] = ..., sessions: _Optional[int] = ..., protocol: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., workflows: _Optional[_Iterable[str]] = ..., version: _Optional[str] = ..., absent_roles: _Optional[_Iterable[str]] = ..., stranded: _Optional[int] = ...) -> None: ...

class AppSchedule(_message.Message):
    __slots__ = ("name", "cron", "timezone", "next_ms", "paused", "blocked_by", "app", "workflow", "from_client", "input", "labels", "key", "allows_overlap", "max_late_ms", "skipped_late", "skipped_overlap", "blocked_reason")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    NEXT_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_BY_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    FROM_CLIENT_FIELD_NUMBER: _ClassVar[int]
    INPUT_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ALLOWS_OVERLAP_FIELD_NUMBER: _ClassVar[int]
    MAX_LATE_MS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_LATE_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_OVERLAP_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    cron: str
    timezone: str
    next_ms: int
    paused: bool
    blocked_by: AppSession
    app: str
    workflow: str
    from_client: bool
    input: Payload
    labels: _containers.ScalarMap[str, str]
    key: str
    allows_overlap: bool
    max_late_ms: int
    skipped_late: int
    skipped_overlap: int
    blocked_reason: str
    def __init__(self, name: _Optional[str] = ..., cron: _Optional[str] = ..., timezone: _Optional[str] = ..., next_ms: _Optional[int] = ..., paused: _Optional[bool] = ..., blocked_by: _Optional[_Union[AppSession, _Mapping]] = ..., app: _Optional[str] = ..., workflow: _Optional[str] = ..., from_client: _Optional[bool] = ..., input: _Optional[_Union[Payload, _Mapping]] = ..., labels: _Optional[_Mapping[str, str]] = ..., key: _Optional[str] = ..., allows_overlap: _Optional[bool] = ..., max_late_ms: _Optional[int] = ..., skipped_late: _Optional[int] = ..., skipped_overlap: _Optional[int] = ..., blocked_reason: _Optional[str] = ...) -> None: ...

class SetScheduleRequest(_message.Message):
    __slots__ = ("request_id", "app", "name", "cron", "timezone", "input", "labels", "key", "allows_overlap", "max_late_ms")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    INPUT_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ALLOWS_OVERLAP_FIELD_NUMBER: _ClassVar[int]
    MAX_LATE_MS_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    app: str
    name: str
    cron: str
    timezone: str
    input: Payload
    labels: _containers.ScalarMap[str, str]
    key: str
    allows_overlap: bool
    max_late_ms: int
    def __init__(self, request_id: _Optional[bytes] = ..., app: _Optional[str] = ..., name: _Optional[str] = ..., cron: _Optional[str] = ..., timezone: _Optional[str] = ..., input: _Optional[_Union[Payload, _Mapping]] = ..., labels: _Optional[_Mapping[str, str]] = ..., key: _Optional[str] = ..., allows_overlap: _Optional[bool] = ..., max_late_ms: _Optional[int] = ...) -> None: ...

class SetScheduleReply(_message.Message):
    __slots__ = ("schedule", "created", "warnings")
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    schedule: AppSchedule
    created: bool
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, schedule: _Optional[_Union[AppSchedule, _Mapping]] = ..., created: _Optional[bool] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class ListSchedulesRequest(_message.Message):
    __slots__ = ("app", "name", "labels", "limit", "page_token")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    APP_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    app: str
    name: str
    labels: _containers.ScalarMap[str, str]
    limit: int
    page_token: str
    def __init__(self, app: _Optional[str] = ..., name: _Optional[str] = ..., labels: _Optional[_Mapping[str, str]] = ..., limit: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListSchedulesReply(_message.Message):
    __slots__ = ("schedules", "next_page_token")
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    schedules: _containers.RepeatedCompositeFieldContainer[AppSchedule]
    next_page_token: str
    def __init__(self, schedules: _Optional[_Iterable[_Union[AppSchedule, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class AppScheduleRequest(_message.Message):
    __slots__ = ("request_id", "app", "schedule", "action", "from_ms", "to_ms", "dry_run")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    FROM_MS_FIELD_NUMBER: _ClassVar[int]
    TO_MS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    app: str
    schedule: str
    action: ScheduleAction
    from_ms: int
    to_ms: int
    dry_run: bool
    def __init__(self, request_id: _Optional[bytes] = ..., app: _Optional[str] = ..., schedule: _Optional[str] = ..., action: _Optional[_Union[ScheduleAction, str]] = ..., from_ms: _Optional[int] = ..., to_ms: _Optional[int] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class AppScheduleReply(_message.Message):
    __slots__ = ("schedule", "sessions", "next_ms", "deleted")
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_MS_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    schedule: str
    sessions: _containers.RepeatedCompositeFieldContainer[ScheduledSession]
    next_ms: int
    deleted: bool
    def __init__(self, schedule: _Optional[str] = ..., sessions: _Optional[_Iterable[_Union[ScheduledSession, _Mapping]]] = ..., next_ms: _Optional[int] = ..., deleted: _Optional[bool] = ...) -> None: ...

class ScheduledSession(_message.Message):
    __slots__ = ("id", "created")
    ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    id: str
    created: bool
    def __init__(self, id: _Optional[str] = ..., created: _Optional[bool] = ...) -> None: ...

class DeleteAppRequest(_message.Message):
    __slots__ = ("app",)
    APP_FIELD_NUMBER: _ClassVar[int]
    app: str
    def __init__(self, app: _Optional[str] = ...) -> None: ...

class DeleteAppReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AppRecoveryTableRequest(_message.Message):
    __slots__ = ("app", "revision")
    APP_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    app: str
    revision: int
    def __init__(self, app: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...

class AppRecoveryTable(_message.Message):
    __slots__ = ("app", "revision", "stored", "rows")
    APP_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    app: str
    revision: int
    stored: bool
    rows: _containers.RepeatedCompositeFieldContainer[AppRecoveryRow]
    def __init__(self, app: _Optional[str] = ..., revision: _Optional[int] = ..., stored: _Optional[bool] = ..., rows: _Optional[_Iterable[_Union[AppRecoveryRow, _Mapping]]] = ...) -> None: ...

class AppRecoveryRow(_message.Message):
    __slots__ = ("workflow", "role", "state", "resumes", "untouched", "stays_down")
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    RESUMES_FIELD_NUMBER: _ClassVar[int]
    UNTOUCHED_FIELD_NUMBER: _ClassVar[int]
    STAYS_DOWN_FIELD_NUMBER: _ClassVar[int]
    workflow: str
    role: str
    state: str
    resumes: _containers.RepeatedCompositeFieldContainer[AppResumption]
    untouched: _containers.RepeatedScalarFieldContainer[str]
    stays_down: bool
    def __init__(self, workflow: _Optional[str] = ..., role: _Optional[str] = ..., state: _Optional[str] = ..., resumes: _Optional[_Iterable[_Union[AppResumption, _Mapping]]] = ..., untouched: _Optional[_Iterable[str]] = ..., stays_down: _Optional[bool] = ...) -> None: ...

class AppResumption(_message.Message):
    __slots__ = ("role", "states")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    role: str
    states: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, role: _Optional[str] = ..., states: _Optional[_Iterable[str]] = ...) -> None: ...

class AppInterfaceRequest(_message.Message):
    __slots__ = ("app", "with_environment")
    APP_FIELD_NUMBER: _ClassVar[int]
    WITH_ENVIRONMENT_FIELD_NUMBER: _ClassVar[int]
    app: str
    with_environment: bool
    def __init__(self, app: _Optional[str] = ..., with_environment: _Optional[bool] = ...) -> None: ...

class AppInterface(_message.Message):
    __slots__ = ("schemas", "environment")
    class EnvironmentEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SCHEMAS_FIELD_NUMBER: _ClassVar[int]
    ENVIRONMENT_FIELD_NUMBER: _ClassVar[int]
    schemas: str
    environment: _containers.ScalarMap[str, str]
    def __init__(self, schemas: _Optional[str] = ..., environment: _Optional[_Mapping[str, str]] = ...) -> None: ...

class AppAllowed(_message.Message):
    __slots__ = ("session", "messages", "schemas")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    SCHEMAS_FIELD_NUMBER: _ClassVar[int]
    session: AppSession
    messages: _containers.RepeatedCompositeFieldContainer[AppAllowedMessage]
    schemas: str
    def __init__(self, session: _Optional[_Union[AppSession, _Mapping]] = ..., messages: _Optional[_Iterable[_Union[AppAllowedMessage, _Mapping]]] = ..., schemas: _Optional[str] = ...) -> None: ...

class AppAllowedMessage(_message.Message):
    __slots__ = ("role", "to", "label", "payload")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    role: str
    to: str
    label: str
    payload: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, role: _Optional[str] = ..., to: _Optional[str] = ..., label: _Optional[str] = ..., payload: _Optional[_Iterable[str]] = ...) -> None: ...

class AppStartRequest(_message.Message):
    __slots__ = ("app", "id", "input", "timeout_ms", "delay_ms", "labels", "sizes", "revision", "signal", "signal_payload", "reuse_finished", "request_id", "reuse_existing", "traceparent", "tracestate", "key", "priority", "debounce_ms", "run_registration", "versions")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class SizesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class VersionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    APP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    INPUT_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    SIZES_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    REUSE_FINISHED_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REUSE_EXISTING_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    TRACESTATE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DEBOUNCE_MS_FIELD_NUMBER: _ClassVar[int]
    RUN_REGISTRATION_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    app: str
    id: str
    input: Payload
    timeout_ms: int
    delay_ms: int
    labels: _containers.ScalarMap[str, str]
    sizes: _containers.ScalarMap[str, int]
    revision: int
    signal: str
    signal_payload: Payload
    reuse_finished: bool
    request_id: bytes
    reuse_existing: bool
    traceparent: str
    tracestate: str
    key: str
    priority: int
    debounce_ms: int
    run_registration: str
    versions: _containers.ScalarMap[str, str]
    def __init__(self, app: _Optional[str] = ..., id: _Optional[str] = ..., input: _Optional[_Union[Payload, _Mapping]] = ..., timeout_ms: _Optional[int] = ..., delay_ms: _Optional[int] = ..., labels: _Optional[_Mapping[str, str]] = ..., sizes: _Optional[_Mapping[str, int]] = ..., revision: _Optional[int] = ..., signal: _Optional[str] = ..., signal_payload: _Optional[_Union[Payload, _Mapping]] = ..., reuse_finished: _Optional[bool] = ..., request_id: _Optional[bytes] = ..., reuse_existing: _Optional[bool] = ..., traceparent: _Optional[str] = ..., tracestate: _Optional[str] = ..., key: _Optional[str] = ..., priority: _Optional[int] = ..., debounce_ms: _Optional[int] = ..., run_registration: _Optional[str] = ..., versions: _Optional[_Mapping[str, str]] = ...) -> None: ...

class AppStartReply(_message.Message):
    __slots__ = ("created", "debounced_id")
    CREATED_FIELD_NUMBER: _ClassVar[int]
    DEBOUNCED_ID_FIELD_NUMBER: _ClassVar[int]
    created: bool
    debounced_id: str
    def __init__(self, created: _Optional[bool] = ..., debounced_id: _Optional[str] = ...) -> None: ...

class AppSnapshot(_message.Message):
    __slots__ = ("app", "positions", "state")
    class PositionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    APP_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    app: str
    positions: _containers.ScalarMap[str, int]
    state: bytes
    def __init__(self, app: _Optional[str] = ..., positions: _Optional[_Mapping[str, int]] = ..., state: _Optional[bytes] = ...) -> None: ...

class AppRestoreRequest(_message.Message):
    __slots__ = ("app", "id", "state", "timeout_ms", "labels")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    APP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    app: str
    id: str
    state: bytes
    timeout_ms: int
    labels: _containers.ScalarMap[str, str]
    def __init__(self, app: _Optional[str] = ..., id: _Optional[str] = ..., state: _Optional[bytes] = ..., timeout_ms: _Optional[int] = ..., labels: _Optional[_Mapping[str, str]] = ...) -> None: ...

class AppGetRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class AppWaitRequest(_message.Message):
    __slots__ = ("id", "or_paused", "details")
    ID_FIELD_NUMBER: _ClassVar[int]
    OR_PAUSED_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    id: str
    or_paused: bool
    details: bool
    def __init__(self, id: _Optional[str] = ..., or_paused: _Optional[bool] = ..., details: _Optional[bool] = ...) -> None: ...

class AppCalls(_message.Message):
    __slots__ = ("calls", "cancelled")
    CALLS_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    calls: _containers.RepeatedCompositeFieldContainer[AppCall]
    cancelled: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, calls: _Optional[_Iterable[_Union[AppCall, _Mapping]]] = ..., cancelled: _Optional[_Iterable[int]] = ...) -> None: ...

class AppCall(_message.Message):
    __slots__ = ("number", "start", "wait")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    number: int
    start: AppStartRequest
    wait: AppWaitRequest
    def __init__(self, number: _Optional[int] = ..., start: _Optional[_Union[AppStartRequest, _Mapping]] = ..., wait: _Optional[_Union[AppWaitRequest, _Mapping]] = ...) -> None: ...

class AppAnswers(_message.Message):
    __slots__ = ("answers",)
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    answers: _containers.RepeatedCompositeFieldContainer[AppAnswer]
    def __init__(self, answers: _Optional[_Iterable[_Union[AppAnswer, _Mapping]]] = ...) -> None: ...

class AppAnswer(_message.Message):
    __slots__ = ("number", "start", "wait", "error", "too_large")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    TOO_LARGE_FIELD_NUMBER: _ClassVar[int]
    number: int
    start: AppStartReply
    wait: AppSession
    error: AppCallError
    too_large: bool
    def __init__(self, number: _Optional[int] = ..., start: _Optional[_Union[AppStartReply, _Mapping]] = ..., wait: _Optional[_Union[AppSession, _Mapping]] = ..., error: _Optional[_Union[AppCallError, _Mapping]] = ..., too_large: _Optional[bool] = ...) -> None: ...

class AppCallError(_message.Message):
    __slots__ = ("code", "message", "details")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    code: int
    message: str
    details: bytes
    def __init__(self, code: _Optional[int] = ..., message: _Optional[str] = ..., details: _Optional[bytes] = ...) -> None: ...

class AppSession(_message.Message):
    __slots__ = ("id", "app", "revision", "status", "reason", "started_ms", "finished_ms", "labels", "agent", "key", "priority", "result", "input", "roles", "steps", "recoveries", "branches", "rollbacks", "orphaned_steps", "orphaned_step_count", "resolved_steps", "workflow", "waiting_for", "wakes_ms", "held_by", "stranded", "awaits_worker_since_ms", "retrying", "version", "outdated", "patches_off", "generation", "provenance", "cluster_labels", "parent", "has_children", "paused_descendant", "fair_key")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    STARTED_MS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_MS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    INPUT_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    RECOVERIES_FIELD_NUMBER: _ClassVar[int]
    BRANCHES_FIELD_NUMBER: _ClassVar[int]
    ROLLBACKS_FIELD_NUMBER: _ClassVar[int]
    ORPHANED_STEPS_FIELD_NUMBER: _ClassVar[int]
    ORPHANED_STEP_COUNT_FIELD_NUMBER: _ClassVar[int]
    RESOLVED_STEPS_FIELD_NUMBER: _ClassVar[int]
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    WAKES_MS_FIELD_NUMBER: _ClassVar[int]
    HELD_BY_FIELD_NUMBER: _ClassVar[int]
    STRANDED_FIELD_NUMBER: _ClassVar[int]
    AWAITS_WORKER_SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    RETRYING_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    OUTDATED_FIELD_NUMBER: _ClassVar[int]
    PATCHES_OFF_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    PROVENANCE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_LABELS_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    HAS_CHILDREN_FIELD_NUMBER: _ClassVar[int]
    PAUSED_DESCENDANT_FIELD_NUMBER: _ClassVar[int]
    FAIR_KEY_FIELD_NUMBER: _ClassVar[int]
    id: str
    app: str
    revision: int
    status: AppStatus
    reason: str
    started_ms: int
    finished_ms: int
    labels: _containers.ScalarMap[str, str]
    agent: str
    key: str
    priority: int
    result: Payload
    input: Payload
    roles: _containers.RepeatedCompositeFieldContainer[AppRole]
    steps: _containers.RepeatedCompositeFieldContainer[AppStep]
    recoveries: _containers.RepeatedCompositeFieldContainer[AppRecovery]
    branches: _containers.RepeatedCompositeFieldContainer[AppBranch]
    rollbacks: _containers.RepeatedCompositeFieldContainer[AppRollback]
    orphaned_steps: _containers.RepeatedCompositeFieldContainer[AppAffectedStep]
    orphaned_step_count: int
    resolved_steps: _containers.RepeatedCompositeFieldContainer[AppResolution]
    workflow: str
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    wakes_ms: int
    held_by: _containers.RepeatedScalarFieldContainer[str]
    stranded: bool
    awaits_worker_since_ms: int
    retrying: AppRetry
    version: str
    outdated: bool
    patches_off: _containers.RepeatedScalarFieldContainer[str]
    generation: int
    provenance: AppProvenance
    cluster_labels: _containers.RepeatedScalarFieldContainer[str]
    parent: str
    has_children: bool
    paused_descendant: str
    fair_key: str
    def __init__(self, id: _Optional[str] = ..., app: _Optional[str] = ..., revision: _Optional[int] = ..., status: _Optional[_Union[AppStatus, str]] = ..., reason: _Optional[str] = ..., started_ms: _Optional[int] = ..., finished_ms: _Optional[int] = ..., labels: _Optional[_Mapping[str, str]] = ..., agent: _Optional[str] = ..., key: _Optional[str] = ..., priority: _Optional[int] = ..., result: _Optional[_Union[Payload, _Mapping]] = ..., input: _Optional[_Union[Payload, _Mapping]] = ..., roles: _Optional[_Iterable[_Union[AppRole, _Mapping]]] = ..., steps: _Optional[_Iterable[_Union[AppStep, _Mapping]]] = ..., recoveries: _Optional[_Iterable[_Union[AppRecovery, _Mapping]]] = ..., branches: _Optional[_Iterable[_Union[AppBranch, _Mapping]]] = ..., rollbacks: _Optional[_Iterable[_Union[AppRollback, _Mapping]]] = ..., orphaned_steps: _Optional[_Iterable[_Union[AppAffectedStep, _Mapping]]] = ..., orphaned_step_count: _Optional[int] = ..., resolved_steps: _Optional[_Iterable[_Union[AppResolution, _Mapping]]] = ..., workflow: _Optional[str] = ..., waiting_for: _Optional[_Iterable[str]] = ..., wakes_ms: _Optional[int] = ..., held_by: _Optional[_Iterable[str]] = ..., stranded: _Optional[bool] = ..., awaits_worker_since_ms: _Optional[int] = ..., retrying: _Optional[_Union[AppRetry, _Mapping]] = ..., version: _Optional[str] = ..., outdated: _Optional[bool] = ..., patches_off: _Optional[_Iterable[str]] = ..., generation: _Optional[int] = ..., provenance: _Optional[_Union[AppProvenance, _Mapping]] = ..., cluster_labels: _Optional[_Iterable[str]] = ..., parent: _Optional[str] = ..., has_children: _Optional[bool] = ..., paused_descendant: _Optional[str] = ..., fair_key: _Optional[str] = ...) -> None: ...

class AppProvenance(_message.Message):
    __slots__ = ("ancestors", "is_fork", "schedule")
    ANCESTORS_FIELD_NUMBER: _ClassVar[int]
    IS_FORK_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    ancestors: _containers.RepeatedCompositeFieldContainer[AppAncestor]
    is_fork: bool
    schedule: str
    def __init__(self, ancestors: _Optional[_Iterable[_Union[AppAncestor, _Mapping]]] = ..., is_fork: _Optional[bool] = ..., schedule: _Optional[str] = ...) -> None: ...

class AppAncestor(_message.Message):
    __slots__ = ("id", "generation")
    ID_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    id: str
    generation: int
    def __init__(self, id: _Optional[str] = ..., generation: _Optional[int] = ...) -> None: ...

class AppRetry(_message.Message):
    __slots__ = ("role", "step", "attempts", "error", "since_ms")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    role: str
    step: str
    attempts: int
    error: str
    since_ms: int
    def __init__(self, role: _Optional[str] = ..., step: _Optional[str] = ..., attempts: _Optional[int] = ..., error: _Optional[str] = ..., since_ms: _Optional[int] = ...) -> None: ...

class AppRole(_message.Message):
    __slots__ = ("name", "external", "outputs", "question", "agents", "waits", "published")
    NAME_FIELD_NUMBER: _ClassVar[int]
    EXTERNAL_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    AGENTS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    PUBLISHED_FIELD_NUMBER: _ClassVar[int]
    name: str
    external: bool
    outputs: int
    question: AppQuestion
    agents: _containers.RepeatedScalarFieldContainer[str]
    waits: _containers.RepeatedCompositeFieldContainer[AppQuestion]
    published: Payload
    def __init__(self, name: _Optional[str] = ..., external: _Optional[bool] = ..., outputs: _Optional[int] = ..., question: _Optional[_Union[AppQuestion, _Mapping]] = ..., agents: _Optional[_Iterable[str]] = ..., waits: _Optional[_Iterable[_Union[AppQuestion, _Mapping]]] = ..., published: _Optional[_Union[Payload, _Mapping]] = ...) -> None: ...

class AppQuestion(_message.Message):
    __slots__ = ("number", "sender", "label", "payload", "answers", "expires_ms", "type_name", "exclusive", "form", "answer_types")
    class AnswerTypesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    TYPE_NAME_FIELD_NUMBER: _ClassVar[int]
    EXCLUSIVE_FIELD_NUMBER: _ClassVar[int]
    FORM_FIELD_NUMBER: _ClassVar[int]
    ANSWER_TYPES_FIELD_NUMBER: _ClassVar[int]
    number: int
    sender: str
    label: str
    payload: Payload
    answers: _containers.RepeatedScalarFieldContainer[str]
    expires_ms: int
    type_name: str
    exclusive: bool
    form: str
    answer_types: _containers.ScalarMap[str, str]
    def __init__(self, number: _Optional[int] = ..., sender: _Optional[str] = ..., label: _Optional[str] = ..., payload: _Optional[_Union[Payload, _Mapping]] = ..., answers: _Optional[_Iterable[str]] = ..., expires_ms: _Optional[int] = ..., type_name: _Optional[str] = ..., exclusive: _Optional[bool] = ..., form: _Optional[str] = ..., answer_types: _Optional[_Mapping[str, str]] = ...) -> None: ...

class AppStep(_message.Message):
    __slots__ = ("role", "name", "attempts", "succeeded", "running", "errors", "time_ms", "retrying")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    RETRYING_FIELD_NUMBER: _ClassVar[int]
    role: str
    name: str
    attempts: int
    succeeded: bool
    running: bool
    errors: _containers.RepeatedScalarFieldContainer[str]
    time_ms: int
    retrying: bool
    def __init__(self, role: _Optional[str] = ..., name: _Optional[str] = ..., attempts: _Optional[int] = ..., succeeded: _Optional[bool] = ..., running: _Optional[bool] = ..., errors: _Optional[_Iterable[str]] = ..., time_ms: _Optional[int] = ..., retrying: _Optional[bool] = ...) -> None: ...

class AppBranch(_message.Message):
    __slots__ = ("time_ms", "role", "trigger", "question")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    TRIGGER_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    role: str
    trigger: str
    question: int
    def __init__(self, time_ms: _Optional[int] = ..., role: _Optional[str] = ..., trigger: _Optional[str] = ..., question: _Optional[int] = ...) -> None: ...

class AppRecovery(_message.Message):
    __slots__ = ("time_ms", "cause", "restarted", "unaffected")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    RESTARTED_FIELD_NUMBER: _ClassVar[int]
    UNAFFECTED_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    cause: str
    restarted: _containers.RepeatedScalarFieldContainer[str]
    unaffected: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, time_ms: _Optional[int] = ..., cause: _Optional[str] = ..., restarted: _Optional[_Iterable[str]] = ..., unaffected: _Optional[_Iterable[str]] = ...) -> None: ...

class AppRollback(_message.Message):
    __slots__ = ("time_ms", "origin", "cause", "cuts", "unaffected", "steps", "messages", "borrowed")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    CUTS_FIELD_NUMBER: _ClassVar[int]
    UNAFFECTED_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    BORROWED_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    origin: str
    cause: str
    cuts: _containers.RepeatedCompositeFieldContainer[AppCut]
    unaffected: _containers.RepeatedScalarFieldContainer[str]
    steps: _containers.RepeatedCompositeFieldContainer[AppAffectedStep]
    messages: _containers.RepeatedCompositeFieldContainer[AppRollbackMessage]
    borrowed: _containers.RepeatedCompositeFieldContainer[AppAffectedStep]
    def __init__(self, time_ms: _Optional[int] = ..., origin: _Optional[str] = ..., cause: _Optional[str] = ..., cuts: _Optional[_Iterable[_Union[AppCut, _Mapping]]] = ..., unaffected: _Optional[_Iterable[str]] = ..., steps: _Optional[_Iterable[_Union[AppAffectedStep, _Mapping]]] = ..., messages: _Optional[_Iterable[_Union[AppRollbackMessage, _Mapping]]] = ..., borrowed: _Optional[_Iterable[_Union[AppAffectedStep, _Mapping]]] = ...) -> None: ...

class AppCut(_message.Message):
    __slots__ = ("role", "from_position", "to_position", "reason")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    FROM_POSITION_FIELD_NUMBER: _ClassVar[int]
    TO_POSITION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    role: str
    from_position: int
    to_position: int
    reason: str
    def __init__(self, role: _Optional[str] = ..., from_position: _Optional[int] = ..., to_position: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class AppAffectedStep(_message.Message):
    __slots__ = ("role", "key", "name", "fate", "arguments", "confirmed", "count")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    FATE_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    role: str
    key: str
    name: str
    fate: str
    arguments: str
    confirmed: bool
    count: int
    def __init__(self, role: _Optional[str] = ..., key: _Optional[str] = ..., name: _Optional[str] = ..., fate: _Optional[str] = ..., arguments: _Optional[str] = ..., confirmed: _Optional[bool] = ..., count: _Optional[int] = ...) -> None: ...

class AppRollbackMessage(_message.Message):
    __slots__ = ("sender", "receiver", "label", "sent_position", "received_position", "undone")
    SENDER_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    SENT_POSITION_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_POSITION_FIELD_NUMBER: _ClassVar[int]
    UNDONE_FIELD_NUMBER: _ClassVar[int]
    sender: str
    receiver: str
    label: str
    sent_position: int
    received_position: int
    undone: bool
    def __init__(self, sender: _Optional[str] = ..., receiver: _Optional[str] = ..., label: _Optional[str] = ..., sent_position: _Optional[int] = ..., received_position: _Optional[int] = ..., undone: _Optional[bool] = ...) -> None: ...

class AppRewindRequest(_message.Message):
    __slots__ = ("request_id", "id", "role", "step", "upgrade", "dry_run", "fork_as", "force", "reason", "result", "confirm", "undone", "keep", "ask_again")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    UPGRADE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    FORK_AS_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_FIELD_NUMBER: _ClassVar[int]
    UNDONE_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    ASK_AGAIN_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    id: str
    role: str
    step: str
    upgrade: bool
    dry_run: bool
    fork_as: str
    force: bool
    reason: str
    result: str
    confirm: _containers.RepeatedScalarFieldContainer[str]
    undone: _containers.RepeatedScalarFieldContainer[str]
    keep: _containers.RepeatedScalarFieldContainer[str]
    ask_again: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, request_id: _Optional[bytes] = ..., id: _Optional[str] = ..., role: _Optional[str] = ..., step: _Optional[str] = ..., upgrade: _Optional[bool] = ..., dry_run: _Optional[bool] = ..., fork_as: _Optional[str] = ..., force: _Optional[bool] = ..., reason: _Optional[str] = ..., result: _Optional[str] = ..., confirm: _Optional[_Iterable[str]] = ..., undone: _Optional[_Iterable[str]] = ..., keep: _Optional[_Iterable[str]] = ..., ask_again: _Optional[_Iterable[str]] = ...) -> None: ...

class AppRepairRequest(_message.Message):
    __slots__ = ("options", "keep", "ask_again", "since_ms", "until_ms", "steps", "new_uuids", "children")
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    ASK_AGAIN_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    NEW_UUIDS_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    options: AppRewindRequest
    keep: _containers.RepeatedScalarFieldContainer[str]
    ask_again: _containers.RepeatedScalarFieldContainer[str]
    since_ms: int
    until_ms: int
    steps: _containers.RepeatedScalarFieldContainer[str]
    new_uuids: bool
    children: bool
    def __init__(self, options: _Optional[_Union[AppRewindRequest, _Mapping]] = ..., keep: _Optional[_Iterable[str]] = ..., ask_again: _Optional[_Iterable[str]] = ..., since_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., steps: _Optional[_Iterable[str]] = ..., new_uuids: _Optional[bool] = ..., children: _Optional[bool] = ...) -> None: ...

class AppResolveRequest(_message.Message):
    __slots__ = ("request_id", "id", "step", "reason")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    id: str
    step: str
    reason: str
    def __init__(self, request_id: _Optional[bytes] = ..., id: _Optional[str] = ..., step: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class AppResolveReply(_message.Message):
    __slots__ = ("steps",)
    STEPS_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[AppAffectedStep]
    def __init__(self, steps: _Optional[_Iterable[_Union[AppAffectedStep, _Mapping]]] = ...) -> None: ...

class AppResolution(_message.Message):
    __slots__ = ("step", "time_ms", "who", "reason")
    STEP_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    WHO_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    step: AppAffectedStep
    time_ms: int
    who: str
    reason: str
    def __init__(self, step: _Optional[_Union[AppAffectedStep, _Mapping]] = ..., time_ms: _Optional[int] = ..., who: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class AppRewindReply(_message.Message):
    __slots__ = ("plan", "created", "unchecked", "warning", "skipped", "unmatched", "revision", "version", "latest_revision", "needs_decision", "newer_version")
    PLAN_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    UNMATCHED_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    LATEST_REVISION_FIELD_NUMBER: _ClassVar[int]
    NEEDS_DECISION_FIELD_NUMBER: _ClassVar[int]
    NEWER_VERSION_FIELD_NUMBER: _ClassVar[int]
    plan: AppRollback
    created: bool
    unchecked: str
    warning: str
    skipped: str
    unmatched: str
    revision: int
    version: str
    latest_revision: int
    needs_decision: bool
    newer_version: str
    def __init__(self, plan: _Optional[_Union[AppRollback, _Mapping]] = ..., created: _Optional[bool] = ..., unchecked: _Optional[str] = ..., warning: _Optional[str] = ..., skipped: _Optional[str] = ..., unmatched: _Optional[str] = ..., revision: _Optional[int] = ..., version: _Optional[str] = ..., latest_revision: _Optional[int] = ..., needs_decision: _Optional[bool] = ..., newer_version: _Optional[str] = ...) -> None: ...

class AppTimeline(_message.Message):
    __slots__ = ("entries", "omitted", "graphs", "model_usage", "operations")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    GRAPHS_FIELD_NUMBER: _ClassVar[int]
    MODEL_USAGE_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[AppTimelineEntry]
    omitted: int
    graphs: _containers.RepeatedCompositeFieldContainer[AppRoleGraph]
    model_usage: AppModelUsage
    operations: _containers.RepeatedCompositeFieldContainer[AppOperation]
    def __init__(self, entries: _Optional[_Iterable[_Union[AppTimelineEntry, _Mapping]]] = ..., omitted: _Optional[int] = ..., graphs: _Optional[_Iterable[_Union[AppRoleGraph, _Mapping]]] = ..., model_usage: _Optional[_Union[AppModelUsage, _Mapping]] = ..., operations: _Optional[_Iterable[_Union[AppOperation, _Mapping]]] = ...) -> None: ...

class AppOperation(_message.Message):
    __slots__ = ("time_ms", "verb", "who", "reason")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    VERB_FIELD_NUMBER: _ClassVar[int]
    WHO_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    verb: str
    who: str
    reason: str
    def __init__(self, time_ms: _Optional[int] = ..., verb: _Optional[str] = ..., who: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class AppModelUsage(_message.Message):
    __slots__ = ("calls", "input_tokens", "output_tokens")
    CALLS_FIELD_NUMBER: _ClassVar[int]
    INPUT_TOKENS_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_TOKENS_FIELD_NUMBER: _ClassVar[int]
    calls: int
    input_tokens: int
    output_tokens: int
    def __init__(self, calls: _Optional[int] = ..., input_tokens: _Optional[int] = ..., output_tokens: _Optional[int] = ...) -> None: ...

class AppTimelineEntry(_message.Message):
    __slots__ = ("kind", "time_ms", "role", "name", "outcome", "duration_ms", "input", "result", "error", "roles", "attempts", "session", "due_ms", "position", "key", "undone_ms", "compensation", "kept_ms", "borrowed", "refuses_rewind", "refuses_fork", "refuses_result", "awaits_signal", "still_in_effect", "supplied", "replaced", "progress")
    KIND_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    INPUT_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    DUE_MS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    UNDONE_MS_FIELD_NUMBER: _ClassVar[int]
    COMPENSATION_FIELD_NUMBER: _ClassVar[int]
    KEPT_MS_FIELD_NUMBER: _ClassVar[int]
    BORROWED_FIELD_NUMBER: _ClassVar[int]
    REFUSES_REWIND_FIELD_NUMBER: _ClassVar[int]
    REFUSES_FORK_FIELD_NUMBER: _ClassVar[int]
    REFUSES_RESULT_FIELD_NUMBER: _ClassVar[int]
    AWAITS_SIGNAL_FIELD_NUMBER: _ClassVar[int]
    STILL_IN_EFFECT_FIELD_NUMBER: _ClassVar[int]
    SUPPLIED_FIELD_NUMBER: _ClassVar[int]
    REPLACED_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    kind: AppTimelineKind
    time_ms: int
    role: str
    name: str
    outcome: AppOutcome
    duration_ms: int
    input: str
    result: str
    error: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    attempts: _containers.RepeatedCompositeFieldContainer[AppAttempt]
    session: str
    due_ms: int
    position: int
    key: str
    undone_ms: int
    compensation: bool
    kept_ms: int
    borrowed: bool
    refuses_rewind: bool
    refuses_fork: bool
    refuses_result: bool
    awaits_signal: bool
    still_in_effect: bool
    supplied: bool
    replaced: bool
    progress: str
    def __init__(self, kind: _Optional[_Union[AppTimelineKind, str]] = ..., time_ms: _Optional[int] = ..., role: _Optional[str] = ..., name: _Optional[str] = ..., outcome: _Optional[_Union[AppOutcome, str]] = ..., duration_ms: _Optional[int] = ..., input: _Optional[str] = ..., result: _Optional[str] = ..., error: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., attempts: _Optional[_Iterable[_Union[AppAttempt, _Mapping]]] = ..., session: _Optional[str] = ..., due_ms: _Optional[int] = ..., position: _Optional[int] = ..., key: _Optional[str] = ..., undone_ms: _Optional[int] = ..., compensation: _Optional[bool] = ..., kept_ms: _Optional[int] = ..., borrowed: _Optional[bool] = ..., refuses_rewind: _Optional[bool] = ..., refuses_fork: _Optional[bool] = ..., refuses_result: _Optional[bool] = ..., awaits_signal: _Optional[bool] = ..., still_in_effect: _Optional[bool] = ..., supplied: _Optional[bool] = ..., replaced: _Optional[bool] = ..., progress: _Optional[str] = ...) -> None: ...

class AppAttempt(_message.Message):
    __slots__ = ("number", "time_ms", "duration_ms", "outcome", "error")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    number: int
    time_ms: int
    duration_ms: int
    outcome: AppOutcome
    error: str
    def __init__(self, number: _Optional[int] = ..., time_ms: _Optional[int] = ..., duration_ms: _Optional[int] = ..., outcome: _Optional[_Union[AppOutcome, str]] = ..., error: _Optional[str] = ...) -> None: ...

class AppRoleGraph(_message.Message):
    __slots__ = ("role", "edges", "places")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    EDGES_FIELD_NUMBER: _ClassVar[int]
    PLACES_FIELD_NUMBER: _ClassVar[int]
    role: str
    edges: _containers.RepeatedCompositeFieldContainer[AppGraphEdge]
    places: _containers.RepeatedCompositeFieldContainer[AppRolePlace]
    def __init__(self, role: _Optional[str] = ..., edges: _Optional[_Iterable[_Union[AppGraphEdge, _Mapping]]] = ..., places: _Optional[_Iterable[_Union[AppRolePlace, _Mapping]]] = ...) -> None: ...

class AppGraphEdge(_message.Message):
    __slots__ = ("to", "text", "parallel")
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    PARALLEL_FIELD_NUMBER: _ClassVar[int]
    to: int
    text: str
    parallel: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, to: _Optional[int] = ..., text: _Optional[str] = ..., parallel: _Optional[_Iterable[str]] = ..., **kwargs) -> None: ...

class AppRolePlace(_message.Message):
    __slots__ = ("state", "roles", "next", "sends")
    STATE_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    SENDS_FIELD_NUMBER: _ClassVar[int]
    state: int
    roles: _containers.RepeatedScalarFieldContainer[str]
    next: _containers.RepeatedScalarFieldContainer[str]
    sends: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, state: _Optional[int] = ..., roles: _Optional[_Iterable[str]] = ..., next: _Optional[_Iterable[str]] = ..., sends: _Optional[_Iterable[str]] = ...) -> None: ...

class AppListRequest(_message.Message):
    __slots__ = ("app", "status", "labels", "since_ms", "limit", "page_token", "search", "stranded", "awaits_worker", "retrying", "until_ms", "orphaned", "ended_since_ms", "ended_until_ms", "runs_of", "descendants_of", "roots", "own_labels", "version")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    APP_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    STRANDED_FIELD_NUMBER: _ClassVar[int]
    AWAITS_WORKER_FIELD_NUMBER: _ClassVar[int]
    RETRYING_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    ORPHANED_FIELD_NUMBER: _ClassVar[int]
    ENDED_SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    RUNS_OF_FIELD_NUMBER: _ClassVar[int]
    DESCENDANTS_OF_FIELD_NUMBER: _ClassVar[int]
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    OWN_LABELS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    app: str
    status: _containers.RepeatedScalarFieldContainer[AppStatus]
    labels: _containers.ScalarMap[str, str]
    since_ms: int
    limit: int
    page_token: str
    search: str
    stranded: bool
    awaits_worker: bool
    retrying: bool
    until_ms: int
    orphaned: bool
    ended_since_ms: int
    ended_until_ms: int
    runs_of: _containers.RepeatedScalarFieldContainer[str]
    descendants_of: _containers.RepeatedScalarFieldContainer[str]
    roots: bool
    own_labels: bool
    version: str
    def __init__(self, app: _Optional[str] = ..., status: _Optional[_Iterable[_Union[AppStatus, str]]] = ..., labels: _Optional[_Mapping[str, str]] = ..., since_ms: _Optional[int] = ..., limit: _Optional[int] = ..., page_token: _Optional[str] = ..., search: _Optional[str] = ..., stranded: _Optional[bool] = ..., awaits_worker: _Optional[bool] = ..., retrying: _Optional[bool] = ..., until_ms: _Optional[int] = ..., orphaned: _Optional[bool] = ..., ended_since_ms: _Optional[int] = ..., ended_until_ms: _Optional[int] = ..., runs_of: _Optional[_Iterable[str]] = ..., descendants_of: _Optional[_Iterable[str]] = ..., roots: _Optional[bool] = ..., own_labels: _Optional[bool] = ..., version: _Optional[str] = ...) -> None: ...

class AppListReply(_message.Message):
    __slots__ = ("sessions", "next_page_token")
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    sessions: _containers.RepeatedCompositeFieldContainer[AppSession]
    next_page_token: str
    def __init__(self, sessions: _Optional[_Iterable[_Union[AppSession, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class AppEraseRequest(_message.Message):
    __slots__ = ("labels", "ids", "restored", "continued", "terminate", "dry_run", "assume_gone", "wait_ms")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    LABELS_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    CONTINUED_FIELD_NUMBER: _ClassVar[int]
    TERMINATE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    ASSUME_GONE_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    labels: _containers.ScalarMap[str, str]
    ids: _containers.RepeatedScalarFieldContainer[str]
    restored: AppErasure
    continued: AppErasure
    terminate: bool
    dry_run: bool
    assume_gone: bool
    wait_ms: int
    def __init__(self, labels: _Optional[_Mapping[str, str]] = ..., ids: _Optional[_Iterable[str]] = ..., restored: _Optional[_Union[AppErasure, _Mapping]] = ..., continued: _Optional[_Union[AppErasure, _Mapping]] = ..., terminate: _Optional[bool] = ..., dry_run: _Optional[bool] = ..., assume_gone: _Optional[bool] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class AppErasure(_message.Message):
    __slots__ = ("sessions", "dry_run", "confirmed", "confirmed_ms", "unconfirmed", "copies", "left", "out_of_reach", "schedules", "warnings")
    class CopiesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_MS_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    OUT_OF_REACH_FIELD_NUMBER: _ClassVar[int]
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    sessions: _containers.RepeatedCompositeFieldContainer[AppErasedSession]
    dry_run: bool
    confirmed: bool
    confirmed_ms: int
    unconfirmed: _containers.RepeatedScalarFieldContainer[str]
    copies: _containers.ScalarMap[str, str]
    left: _containers.RepeatedScalarFieldContainer[str]
    out_of_reach: _containers.RepeatedScalarFieldContainer[str]
    schedules: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, sessions: _Optional[_Iterable[_Union[AppErasedSession, _Mapping]]] = ..., dry_run: _Optional[bool] = ..., confirmed: _Optional[bool] = ..., confirmed_ms: _Optional[int] = ..., unconfirmed: _Optional[_Iterable[str]] = ..., copies: _Optional[_Mapping[str, str]] = ..., left: _Optional[_Iterable[str]] = ..., out_of_reach: _Optional[_Iterable[str]] = ..., schedules: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class AppErasedSession(_message.Message):
    __slots__ = ("id", "started_ms", "confirmed")
    ID_FIELD_NUMBER: _ClassVar[int]
    STARTED_MS_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    id: str
    started_ms: int
    confirmed: bool
    def __init__(self, id: _Optional[str] = ..., started_ms: _Optional[int] = ..., confirmed: _Optional[bool] = ...) -> None: ...

class AppSignalRequest(_message.Message):
    __slots__ = ("request_id", "id", "role", "label", "payload", "question")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    id: str
    role: str
    label: str
    payload: Payload
    question: int
    def __init__(self, request_id: _Optional[bytes] = ..., id: _Optional[str] = ..., role: _Optional[str] = ..., label: _Optional[str] = ..., payload: _Optional[_Union[Payload, _Mapping]] = ..., question: _Optional[int] = ...) -> None: ...

class AppSignalReply(_message.Message):
    __slots__ = ("buffered", "duplicate")
    BUFFERED_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    buffered: bool
    duplicate: bool
    def __init__(self, buffered: _Optional[bool] = ..., duplicate: _Optional[bool] = ...) -> None: ...

class AppSendRequest(_message.Message):
    __slots__ = ("request_id", "id", "name", "payload", "question", "role", "idempotency_key")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    id: str
    name: str
    payload: Payload
    question: int
    role: str
    idempotency_key: str
    def __init__(self, request_id: _Optional[bytes] = ..., id: _Optional[str] = ..., name: _Optional[str] = ..., payload: _Optional[_Union[Payload, _Mapping]] = ..., question: _Optional[int] = ..., role: _Optional[str] = ..., idempotency_key: _Optional[str] = ...) -> None: ...

class AppQueryRequest(_message.Message):
    __slots__ = ("id", "role", "wait_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    role: str
    wait_ms: int
    def __init__(self, id: _Optional[str] = ..., role: _Optional[str] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class AppQueryReply(_message.Message):
    __slots__ = ("value", "role")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    value: Payload
    role: str
    def __init__(self, value: _Optional[_Union[Payload, _Mapping]] = ..., role: _Optional[str] = ...) -> None: ...

class AppCallbackRequest(_message.Message):
    __slots__ = ("request_id", "id", "token", "payload")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    id: str
    token: str
    payload: Payload
    def __init__(self, request_id: _Optional[bytes] = ..., id: _Optional[str] = ..., token: _Optional[str] = ..., payload: _Optional[_Union[Payload, _Mapping]] = ...) -> None: ...

class AppCallbackInfoRequest(_message.Message):
    __slots__ = ("id", "token")
    ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    id: str
    token: str
    def __init__(self, id: _Optional[str] = ..., token: _Optional[str] = ...) -> None: ...

class AppCallbackInfo(_message.Message):
    __slots__ = ("form", "web", "used", "awaited")
    FORM_FIELD_NUMBER: _ClassVar[int]
    WEB_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    AWAITED_FIELD_NUMBER: _ClassVar[int]
    form: str
    web: bool
    used: bool
    awaited: bool
    def __init__(self, form: _Optional[str] = ..., web: _Optional[bool] = ..., used: _Optional[bool] = ..., awaited: _Optional[bool] = ...) -> None: ...

class AppControlRequest(_message.Message):
    __slots__ = ("request_id", "id", "action", "reason", "sizes", "rollback", "force", "accept_changes", "undone", "keep", "ask_again", "confirm", "undo")
    class SizesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    SIZES_FIELD_NUMBER: _ClassVar[int]
    ROLLBACK_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_CHANGES_FIELD_NUMBER: _ClassVar[int]
    UNDONE_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    ASK_AGAIN_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_FIELD_NUMBER: _ClassVar[int]
    UNDO_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    id: str
    action: AppAction
    reason: str
    sizes: _containers.ScalarMap[str, int]
    rollback: bool
    force: bool
    accept_changes: bool
    undone: _containers.RepeatedScalarFieldContainer[str]
    keep: _containers.RepeatedScalarFieldContainer[str]
    ask_again: _containers.RepeatedScalarFieldContainer[str]
    confirm: _containers.RepeatedScalarFieldContainer[str]
    undo: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, request_id: _Optional[bytes] = ..., id: _Optional[str] = ..., action: _Optional[_Union[AppAction, str]] = ..., reason: _Optional[str] = ..., sizes: _Optional[_Mapping[str, int]] = ..., rollback: _Optional[bool] = ..., force: _Optional[bool] = ..., accept_changes: _Optional[bool] = ..., undone: _Optional[_Iterable[str]] = ..., keep: _Optional[_Iterable[str]] = ..., ask_again: _Optional[_Iterable[str]] = ..., confirm: _Optional[_Iterable[str]] = ..., undo: _Optional[_Iterable[str]] = ...) -> None: ...

class AppControlReply(_message.Message):
    __slots__ = ("unchecked", "warning", "patches_off", "loop_label")
    UNCHECKED_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    PATCHES_OFF_FIELD_NUMBER: _ClassVar[int]
    LOOP_LABEL_FIELD_NUMBER: _ClassVar[int]
    unchecked: str
    warning: str
    patches_off: _containers.RepeatedScalarFieldContainer[str]
    loop_label: str
    def __init__(self, unchecked: _Optional[str] = ..., warning: _Optional[str] = ..., patches_off: _Optional[_Iterable[str]] = ..., loop_label: _Optional[str] = ...) -> None: ...

class AppOutputsRequest(_message.Message):
    __slots__ = ("id", "role", "after", "follow")
    ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    id: str
    role: str
    after: int
    follow: bool
    def __init__(self, id: _Optional[str] = ..., role: _Optional[str] = ..., after: _Optional[int] = ..., follow: _Optional[bool] = ...) -> None: ...

class AppOutput(_message.Message):
    __slots__ = ("number", "payload")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    number: int
    payload: Payload
    def __init__(self, number: _Optional[int] = ..., payload: _Optional[_Union[Payload, _Mapping]] = ...) -> None: ...

class AppStreamRequest(_message.Message):
    __slots__ = ("id", "role", "after", "children")
    ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    id: str
    role: str
    after: int
    children: bool
    def __init__(self, id: _Optional[str] = ..., role: _Optional[str] = ..., after: _Optional[int] = ..., children: _Optional[bool] = ...) -> None: ...

class AppStreamEvent(_message.Message):
    __slots__ = ("cursor", "role", "scope", "index", "payload", "retracted", "session")
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    RETRACTED_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    cursor: int
    role: str
    scope: str
    index: int
    payload: Payload
    retracted: bool
    session: str
    def __init__(self, cursor: _Optional[int] = ..., role: _Optional[str] = ..., scope: _Optional[str] = ..., index: _Optional[int] = ..., payload: _Optional[_Union[Payload, _Mapping]] = ..., retracted: _Optional[bool] = ..., session: _Optional[str] = ...) -> None: ...

class AppLogsRequest(_message.Message):
    __slots__ = ("id", "after", "follow")
    ID_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    id: str
    after: int
    follow: bool
    def __init__(self, id: _Optional[str] = ..., after: _Optional[int] = ..., follow: _Optional[bool] = ...) -> None: ...

class AppLogLine(_message.Message):
    __slots__ = ("number", "time_ms", "role", "level", "text")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    number: int
    time_ms: int
    role: str
    level: str
    text: str
    def __init__(self, number: _Optional[int] = ..., time_ms: _Optional[int] = ..., role: _Optional[str] = ..., level: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...
