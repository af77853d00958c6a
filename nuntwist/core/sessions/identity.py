"""Who the client of a session is, and which database it has selected."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from nuntwist.core.sessions.cpu_usage import CpuAccount
from nuntwist.model.access.policy import ADMIN, NO_RIGHTS, Policy, Principal, policy_of
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall

    from nuntwist.model.database import StoredDatabase

NOBODY: Final = Principal()


@dataclass(slots=True)
class SignedToken:
    """The expiry of the signed token with which a session has access to a database.

    :ivar expires: in seconds since 1970.
    :ivar warn_at: when to send ``token-expiring``, in seconds since 1970; None if no warning is
        due.
    """

    expires: float
    warn_at: float | None = None
    timer: IDelayedCall | None = None


@dataclass(frozen=True, slots=True)
class JobRun:
    """One execution of a background job. The job makes its requests through an in-process session.

    :ivar name: the name of the job's function.
    :ivar interruptions: how many runs of the job in a row were interrupted by a crash.
    :ivar processes: as in the job's ``Header``.
    """

    job_id: str
    name: str
    interruptions: int
    processes: tuple[tuple[int, str], ...] = ()


@dataclass(slots=True, eq=False, repr=False)
class SessionIdentity:
    """Who a client is. Other modules read the fields, and change them only through the methods.

    Invariants:

    - ``policy`` always follows the current ``database`` and ``principal``.
    - Leaving a database takes away every right except that of the admin.
    - ``name`` and ``owner`` change together.
    - A token that was dropped has no running timer.

    :ivar peer: the address of the client, for the server log.
    :ivar address: the client's IP address as per-address limits count it; empty for an in-process
        session.
    :ivar account: is charged for its CPU time; None for a client with a token, and for the admin.
    :ivar database: the selected database.
    :ivar principal: its identity in that database.
    :ivar name: its public name, a hash of the secret session name in its login; empty if none.
    :ivar owner: its name plus the address of its node; stored as the owner of its ephemeral keys.
    :ivar login_index: the visible log index at its last JSON login; None without one. A write that
        is first sent after that login can only run at a higher log index.
    :ivar can_pause: whether its client can stay connected through an outage of the engine.
    :ivar tokens: its signed tokens, by database.
    :ivar job_run: the execution of a background job that uses this session; None for all other
        sessions.
    """

    peer: str
    address: str = ""
    account: CpuAccount | None = None
    database: StoredDatabase | None = None
    principal: Principal = NOBODY
    _visitor_policy: VisitorPolicy | None = field(default=None, init=False)
    _acts_for: str = field(default="", init=False)
    name: bytes = b""
    owner: bytes = b""
    tokens: dict[StoredDatabase, SignedToken] = field(default_factory=dict)
    job_run: JobRun | None = None
    login_index: int | None = None
    can_pause: bool = False

    @property
    def admin(self) -> bool:
        """Whether the session has logged in with the admin's credentials."""
        return self.principal.admin

    @property
    def charged_address(self) -> str:
        """The IP address whose ``growth`` limit (on the data that visitors may add) is charged for
        this session's writes; empty if no address is charged."""
        return self.address if self.principal.is_visitor else self._acts_for

    def note_login(self, index: int | None, can_pause: bool = False) -> None:
        """Record the log index at which the client has logged in, and what it supports."""
        self.login_index = index
        self.can_pause = can_pause

    def idempotency_name(self, name: bytes) -> bytes | None:
        """Return the name under which this session's responses are saved, so that a retried write
        is not run twice.

        For a visitor, the name includes the user id, so that one user cannot read the saved
        responses of another. Return None for a visitor without a user id, which cannot write.
        """
        if not self.principal.is_visitor:
            return name
        user = self.principal.user
        return b"%b/%b" % (user, name) if user else None

    @property
    def policy(self) -> Policy:
        """The session's current permissions on the keys of the selected database."""
        if self.database is None:
            return ADMIN if self.principal.admin else NO_RIGHTS
        if self.principal.rules:  # is_visitor, inlined because the fast paths read this property
            policy = self._visitor_policy
            if (
                policy is None
                or policy.principal is not self.principal
                or not policy.is_current_for(self.database)
            ):
                policy = self._visitor_policy = VisitorPolicy(self.database, self.principal)
            return policy
        return policy_of(self.principal, self.database.permissions)

    def forget_database(self) -> None:
        """Deselect the database and reset the principal; an admin stays an admin."""
        self.database = None
        self.principal = Principal(admin=self.admin)
        self._visitor_policy = None

    def drop_token(self, database: StoredDatabase) -> None:
        """Forget the session's signed token for a database, if any, and cancel its expiry timer."""
        signed = self.tokens.pop(database, None)
        if signed is not None and signed.timer is not None:
            signed.timer.cancel()

    def add_token(self, database: StoredDatabase, token: SignedToken) -> None:
        """Record the signed token that gives access to a database."""
        self.tokens[database] = token

    def select(self, database: StoredDatabase | None) -> None:
        """Select a database, or none, without changing who the client is logged in as."""
        self.database = database

    def authenticate(self, principal: Principal) -> None:
        """Set who the client is logged in as. The caller must have checked the credentials."""
        self.principal = principal

    def set_name(self, name: bytes, owner: bytes) -> None:
        """Set the session's public name, and the owner id that is stored with its ephemeral
        keys."""
        self.name = name
        self.owner = owner

    def set_peer(self, peer: str) -> None:
        """Change the name of the client in the server log."""
        self.peer = peer

    def set_address(self, address: str) -> None:
        """Set the IP address that per-address limits use for this client."""
        self.address = address

    def act_for(self, address: str, job_run: JobRun | None = None) -> None:
        """Charge the writes of a background job's session to the IP address of the visitor whose
        request caused the job."""
        self._acts_for = address
        self.job_run = job_run

    def charge_to(self, account: CpuAccount | None) -> None:
        """Choose the account that pays for CPU time from now on."""
        self.account = account
