// Written by `nun-db types` from the rules and the functions. Do not edit it.

export interface Schema {
  keys: {
    "deleted/{user}": {
      input: true;
      value: true;
      order_by: never;
      where: never;
    };
    "deletions/{user}": {
      input: Array<string>;
      value: Array<string>;
      order_by: never;
      where: never;
    };
    "users/{user}": {
      input: { name: string };
      value: { name: string };
      order_by: never;
      where: never;
    };
    "joined/{user}/{room}": {
      input: { seen: number; code?: string };
      value: { seen: number; code?: string };
      order_by: never;
      where: never;
    };
    "rooms/{room}": {
      input: { name: string };
      value: { name: string };
      order_by: never;
      where: never;
    };
    "members/{room}/{user}": {
      input: true;
      value: true;
      order_by: never;
      where: never;
    };
    "moderators/{room}/{user}": {
      input: true;
      value: true;
      order_by: never;
      where: never;
    };
    "invites/{room}/{code}": {
      input: string;
      value: string;
      order_by: never;
      where: never;
    };
    "messages/{room}/{user}/{id}": {
      input: { text: string; edited?: true };
      value: { text: string; edited?: true } & { at: number } & ({ file: { id: string; size: number; type: string; name: string } | null });
      order_by: "at";
      where: never;
    };
    "typing/{room}/{user}": {
      input: true;
      value: true;
      order_by: never;
      where: never;
    };
    "notes/{room}/updates/{id}": {
      input: string;
      value: string;
      order_by: never;
      where: never;
    };
    "notes/{room}/awareness/{client}": {
      input: { state?: { user?: { name?: string; color?: string }; cursor?: { [name: string]: { item: { client: unknown; clock: unknown; [name: string]: unknown } | null; tname: "text"; assoc?: number } } | null } };
      value: ({ state?: { user?: { name?: string; color?: string }; cursor?: { [name: string]: { item: { client: unknown; clock: unknown; [name: string]: unknown } | null; tname: "text"; assoc?: number } } | null } }) & ({ author: string | null });
      order_by: never;
      where: never;
    };
  };
  functions: {
    leave_room: {
      args: { room: string };
      returns: null;
    };
    delete_account: {
      args: { [name: string]: never };
      returns: null;
    };
  };
  queries: {
    my_rooms: {
      args: { [name: string]: never };
      returns: Array<{ room: string; name: string; preview: string; unread: number; has_more: boolean }>;
    };
    history: {
      args: { room: string; page: { size: number; after?: string; until?: string | null } };
      returns: { items: Array<{ key: string; text: string; at: number; edited: boolean; has_image: boolean }>; ids: Array<string>; end: string; scanned: number | null };
    };
  };
}
