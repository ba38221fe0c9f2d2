---
# A graceful stop first moves the leadership and the clients to the others.
- name: Check that the cluster can spare this member
  retcd.cluster.member:
    state: spare
    name: "{{ __retcd_host.name }}"
    certificates: "{{ __retcd_host.certificates }}"
    endpoints: "{{ __retcd_plan.endpoints }}"
  when: inventory_hostname == __retcd_removal.host and __retcd_host.is_running and __retcd_removal.id != ''
  become: "{{ __retcd_host.become }}"

- name: Turn off its service
  retcd.cluster.member:
    state: disabled
  when: inventory_hostname == __retcd_removal.host
  become: "{{ __retcd_host.become }}"

- name: Remove it from the cluster
  retcd.cluster.membership:
    id: "{{ __retcd_removal.id }}"
    endpoints: "{{ __retcd_plan.endpoints }}"
  when: __retcd_removal.id != '' and inventory_hostname in __retcd_plan.order[-1:]
  become: "{{ __retcd_host.become }}"
